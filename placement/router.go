package placement

import (
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// RouterFromMap builds the router for m. It validates m first, because m may come from the network.
func RouterFromMap(m *placementv1.Map) (*shard.Router, error) {
	if err := Validate(m); err != nil {
		return nil, fmt.Errorf("placement map: %w", err)
	}
	var routes []shard.Route
	for _, s := range m.Shards {
		for _, sel := range Selectors(s) {
			routes = append(routes, shard.Route{Selector: sel, Shard: shard.ID(s.Id)})
		}
	}
	r, err := shard.NewRouter(m.Generation, routes)
	if err != nil {
		return nil, fmt.Errorf("placement map generation %d: %w", m.Generation, err)
	}
	return r, nil
}
