package lifecycle

import (
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
)

func TestPlaceIndexesOnlyChangedQuotas(t *testing.T) {
	mg := new(Manager)
	var previous *quota.Table
	for i, step := range []struct {
		holds uint32 // 0 for no settings
		isNew bool
	}{{0, true}, {0, false}, {5, true}, {5, false}, {6, true}, {0, true}} {
		m := &placementv1.Map{Generation: uint64(i)}
		if step.holds > 0 {
			m.Settings = &placementv1.Settings{Version: uint64(i), Quotas: &placementv1.Quotas{
				Quotas: []*placementv1.Quota{{Scope: quota.Name, Pattern: "a", Holds: &step.holds}},
			}}
		}
		placed, err := mg.Place(m, oneWorker{})
		if err != nil {
			t.Fatal(err)
		}
		table := placed[0].Quotas
		holds := table.Limits(quota.Subject{Scope: quota.Name, Name: "a"}).Holds
		if holds != step.holds || (table != previous) != step.isNew {
			t.Errorf("map %d: got the limit %d in a new table: %t, want %+v", i, holds, table != previous, step)
		}
		previous = table
	}
}
