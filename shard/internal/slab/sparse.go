package slab

// Sparse attaches records to some of the handles of another Slab. It allocates a page only when one of the page's
// records is set, and keeps it. The zero value is empty.
type Sparse[T any] struct{ slab Slab[T] }

// At returns a record that has been set, for reading only.
func (s *Sparse[T]) At(h uint32) *T { return s.slab.At(h) }

// Set stores the record of a handle.
func (s *Sparse[T]) Set(c *COW, h uint32, record T) {
	s.slab.allocatePage(c, h)
	*s.slab.Mut(c, h) = record
}

// View returns a read-only copy that shares the pages, like Slab.View.
func (s *Sparse[T]) View() Sparse[T] { return Sparse[T]{s.slab.View()} }

// Bytes estimates the memory in use, given the size of a record.
func (s *Sparse[T]) Bytes(recordSize int) int { return s.slab.Bytes(recordSize) }
