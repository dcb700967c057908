package slab

// Trim releases the pages whose records are all free. Their handles stay valid: they read from one page of zero
// records, whose version 0 makes Mut copy it. It takes time linear in the number of free records.
func (s *Slab[T]) Trim() {
	if len(s.free) < pageSize {
		return
	}
	free := make([]uint16, len(s.pages))
	for _, h := range s.free {
		k, _ := locate(h)
		free[k]++
		if free[k] < pageSize || s.version[k] == 0 {
			continue
		}
		if s.zeros == nil {
			s.zeros = make([]T, pageSize)
		}
		s.pages[k], s.version[k] = s.zeros, 0
		s.records -= pageSize
	}
}

// Trim releases the pages whose cells are all free. Add allocates them again.
func (n *Strings) Trim() {
	for k := range n.class {
		cl, per := &n.class[k], uint32(stringPageSize/((k+1)*sizeStep))
		if len(cl.free) < int(per) {
			continue
		}
		free := make([]uint32, len(cl.pages))
		for _, cell := range cl.free {
			i := cell / per
			free[i]++
			if free[i] == per && cl.pages[i].b != nil {
				n.pageBytes -= len(cl.pages[i].b)
				cl.pages[i] = new(stringPage) // a view may share the old one
			}
		}
	}
}
