package slab

import (
	"fmt"
	"testing"
)

// Storage starts small, and a view keeps its contents while the owner grows past the small pages and overwrites them.
func TestGrowthUnderSnapshots(t *testing.T) {
	type view struct {
		records Slab[int]
		strings *Strings
	}
	var records Slab[int]
	var strings Strings
	var views []view
	cow, name := NewCOW(), func(i int) string { return fmt.Sprintf("%020d", i) }
	for i := range 2000 {
		*records.Mut(&cow, records.Add(&cow)) = i
		strings.Add(&cow, name(i))
		if size := records.Bytes(64) + strings.Bytes(); i == 0 && size > 512 {
			t.Errorf("one record and one string take %d bytes", size)
		}
		if i%97 == 0 {
			cow.Pin()
			views = append(views, view{records.View(), strings.View()})
		}
	}
	for i := range uint32(2000) {
		records.Remove(&cow, i+1)
		strings.Remove(i, 20)
		strings.Add(&cow, name(-1))
	}
	for _, v := range views {
		for i := range int(v.records.End()) - 1 {
			if r, s := *v.records.At(uint32(i + 1)), string(v.strings.At(uint32(i), 20)); r != i || s != name(i) {
				t.Fatalf("a view of %d records has %d and %q at position %d", v.records.End()-1, r, s, i)
			}
		}
	}
}
