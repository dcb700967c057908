package main

import (
	"context"
	"slices"
	"testing"
)

func TestRoutes(t *testing.T) {
	peer := &system{leads: func(_ context.Context, endpoint string) (bool, error) { return endpoint == "c", nil }}
	for _, c := range []struct {
		route           route
		endpoints, want []string
	}{
		{toAny, []string{"a", "b", "c"}, []string{"a", "b", "c"}},
		{toAllInTurn, []string{"a", "b", "c"}, []string{"c", "a", "b"}},
		{toLeader, []string{"a", "b", "c"}, []string{"c"}},
		{toFollower, []string{"a", "b", "c"}, []string{"a"}},
		{toFollower, []string{"c", "a", "b"}, []string{"a"}},
		{toFollower, []string{"a"}, []string{"a"}},
		{toFollower, []string{"a", "b"}, nil}, // no server leads
	} {
		servers := cluster{endpoints: c.endpoints}
		got, err := servers.endpointsFor(t.Context(), setup{system: peer, route: c.route}, options{})
		if !slices.Equal(got, c.want) || (err == nil) != (c.want != nil) {
			t.Errorf("%+v: got %v, %v", c, got, err)
		}
	}
}

func TestSingleWorkersHaveAFixedServer(t *testing.T) {
	for _, r := range rows {
		for _, trial := range r.trials {
			if trial.load.Workers == 1 && trial.route != toLeader && trial.route != toFollower {
				t.Errorf("%s: the server of %s depends on chance", r.name, trial.key().label())
			}
		}
	}
}
