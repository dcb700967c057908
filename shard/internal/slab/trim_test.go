package slab

import (
	"fmt"
	"testing"
)

func TestTrim(t *testing.T) {
	const n, kept = 20_000, 5_000 // every kept-th record survives
	var records Slab[int]
	var names Strings
	cow := NewCOW()
	name := func(i int) string { return fmt.Sprintf("%060d", i) }
	handles, cells := make([]uint32, n), make([]uint32, n)
	add := func(i int) {
		handles[i], cells[i] = records.Add(&cow), names.Add(&cow, name(i))
		if *records.At(handles[i]) != 0 {
			t.Fatalf("the new record %d is not zero", i)
		}
		*records.Mut(&cow, handles[i]) = i + 1
	}
	check := func(records *Slab[int], names *Strings) {
		t.Helper()
		for i := range n {
			if *records.At(handles[i]) != i+1 || string(names.At(cells[i], 60)) != name(i) {
				t.Fatalf("record or name %d has changed", i)
			}
		}
	}
	bytes := func() int { return records.records*8 + names.pageBytes }
	for i := range n {
		add(i)
	}
	full := bytes()
	for round := range 2 {
		pin, recordsView, namesView := cow.Pin(), records.View(), names.View()
		for i := range n {
			if i%kept != 0 {
				records.Remove(&cow, handles[i])
				names.Remove(cells[i], 60)
			}
		}
		for range 2 {
			records.Trim()
			names.Trim()
		}
		if got := bytes(); got > full/10 || got <= 0 {
			t.Errorf("round %d: %d of %d bytes remain", round, got, full)
		}
		check(&recordsView, namesView)
		pin.Close()
		for i := range n {
			if i%kept != 0 {
				add(i)
			}
		}
		check(&records, &names)
		if bytes() != full {
			t.Errorf("round %d: %d bytes after refilling, want %d", round, bytes(), full)
		}
	}
}
