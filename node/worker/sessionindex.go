package worker

import (
	"slices"

	"github.com/mortise-lock/mortise/shard"
)

// sessionIndex maps a session to the local replicas, leaders or not, in which it is registered.
type sessionIndex map[shard.SessionID][]*replica

func (x sessionIndex) add(r *replica, s shard.SessionID) {
	if list := x[s]; !slices.Contains(list, r) {
		x[s] = append(list, r)
	}
}

// remove drops a registration, unless the session has since registered again in the same shard.
func (x sessionIndex) remove(r *replica, s shard.SessionID, reg shard.Registration) {
	if v, ok := r.m.Lookup(s); ok && v.Registration != reg {
		return
	}
	x[s] = slices.DeleteFunc(x[s], func(o *replica) bool { return o == r })
	if len(x[s]) == 0 {
		delete(x, s)
	}
}

func (x sessionIndex) addAll(r *replica) {
	for v := range r.sm.Registrations {
		x.add(r, v.Session)
	}
}

func (x sessionIndex) removeAll(r *replica) {
	for v := range r.sm.Registrations {
		x.remove(r, v.Session, v.Registration)
	}
}
