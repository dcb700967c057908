package console

import (
	"fmt"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

func TestLoadSaysWhatItOmits(t *testing.T) {
	loads := new(placementv1.LoadsResponse)
	for i := range loadRows {
		loads.FastNames = append(loads.FastNames, &placementv1.NameLoad{Name: fmt.Sprint("fast/", i), Rate: 1})
	}
	body := get(t, map[string]proto.Message{
		"ClusterStatus": statusWithout(t), "Loads": loads, "GetHistory": new(placementv1.GetHistoryResponse),
		"GetUsage": &placementv1.GetUsageResponse{Usage: []*placementv1.Usage{{Subject: "a", Rate: 1}}, Omitted: 7},
	}, "/ui/load", true)
	for _, part := range []string{"Not shown: at least 7 more", "fast/9"} {
		if !strings.Contains(body, part) {
			t.Errorf("the page lacks %q", part)
		}
	}
}
