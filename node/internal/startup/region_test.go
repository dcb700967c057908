package startup

import (
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/node/internal/gossip"
)

func TestRegionsForInit(t *testing.T) {
	// A dash is a node without a configured region.
	for regions, valid := range map[string]bool{
		"-": true, "- - -": true, "eu eu us": true, "main main -": true, "- - - us": true,
		"eu eu -": false, "eu - -": false, "eu eu eu us us -": false,
	} {
		var members []gossip.Member
		for region := range strings.FieldsSeq(regions) {
			members = append(members,
				gossip.Member{Region: strings.Replace(region, "-", "main", 1), RegionIsDefault: region == "-"})
		}
		if err := checkRegionsForInit(members); (err == nil) != valid {
			t.Errorf("%s: got %v, want valid %v", regions, err, valid)
		}
	}
}
