package placement

import (
	"encoding/binary"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Limits of migrations.
const (
	// MaxMigrations bounds the migrations in progress, and MaxOwnMigrations those of them
	// that the cluster itself began. Each pauses names for milliseconds, again and
	// again: what is urgent to a person shall not wait for what merely evens out.
	MaxMigrations    = 64
	MaxOwnMigrations = 8
	// MaxSelectors bounds the selectors that one migration names. A shard owns no more.
	MaxSelectors = 1024
)

// BeginMigration records that names are to move from one shard to another.
type BeginMigration struct {
	Kind placementv1.MigrationKind
	// From owns all of Names. To is another shard of its region, or, to bring names home,
	// one of the region where all of them belong; 0: the first one there that has no
	// names and takes part in no migration, and if there is none, one that is made. Neither
	// may take part in another migration.
	From, To uint32
	// Names share no name; at most MaxSelectors.
	Names []shard.Selector
	// Founder is the node that gets the first replica of a shard that is made. It is
	// active and has a replica of From; for names that go home to 0 it is one of the
	// region where they belong, and says so which that is.
	Founder uint64
	// Reason, By and StartedUnixMS are as in BeginMove. While the cluster is paused it
	// begins nothing itself, and at other times no more than MaxOwnMigrations.
	Reason, By    string
	StartedUnixMS uint64
}

// RecordMigration says what has moved, by the word of the migration's source.
type RecordMigration struct {
	Migration uint64
	// Moved is what From does not own any more; what was recorded before may be left
	// out.
	Moved []shard.Selector
	// Over: nothing will follow, and Moved is complete. The migration leaves the map.
	Over bool
}

// MigrationOf returns the migration in which the shard takes part, or nil.
func MigrationOf(m *placementv1.Map, id uint32) *placementv1.Migration {
	for _, h := range m.GetMigrations() {
		if h.FromShard == id || h.ToShard == id {
			return h
		}
	}
	return nil
}

// SpareOf returns the shard of a region that a new migration without a destination
// takes: the first one that has no names and takes part in no migration. nil: there
// is none.
func SpareOf(m *placementv1.Map, region string) *placementv1.Shard {
	for _, s := range m.GetShards() {
		if s.Id != 0 && len(s.Owns) == 0 && s.Region == region && s.Assignment == nil && MigrationOf(m, s.Id) == nil {
			return s
		}
	}
	return nil
}

// DestinationVoters says how many voters the migration's destination has, and how many
// it should have before names go there: as many as where they come from, or as many
// as its region's shards should have if that is less.
func DestinationVoters(m *placementv1.Map, h *placementv1.Migration) (has, wants int) {
	from, to := ShardByID(m, h.FromShard), ShardByID(m, h.ToShard)
	wants = voters(from) | 1 // a change that was called off may have left an even number
	if n := SpreadOf(m, to.Region, false).Replicas; n != 0 {
		wants = min(wants, n)
	}
	return voters(to), wants
}

func voters(s *placementv1.Shard) (n int) {
	for _, r := range s.Replicas {
		if !r.Learner {
			n++
		}
	}
	return n
}

func (BeginMigration) kind() Kind  { return KindBeginMigration }
func (RecordMigration) kind() Kind { return KindRecordMigration }

func (c BeginMigration) appendTo(dst []byte) []byte {
	for _, v := range []uint32{uint32(c.Kind), c.From, c.To} {
		dst = binary.AppendUvarint(dst, uint64(v))
	}
	dst = binary.AppendUvarint(appendSelectors(dst, c.Names), c.Founder)
	return binary.AppendUvarint(appendString(appendString(dst, c.Reason), c.By), c.StartedUnixMS)
}

func (c RecordMigration) appendTo(dst []byte) []byte {
	return appendBool(appendSelectors(binary.AppendUvarint(dst, c.Migration), c.Moved), c.Over)
}

func (c BeginMigration) apply(m *mutableMap) (bool, error) {
	bad := func(field, format string, args ...any) (bool, error) {
		return false, &RuleError{field, fmt.Sprintf(format, args...)}
	}
	from := ShardByID(m.Map, c.From)
	if from == nil || from.Id == 0 {
		return bad("from", "must be a shard of the cluster that has names; %d is not", c.From)
	}
	if h := MigrationOf(m.Map, c.From); h != nil {
		return false, inMigration("from", c.From, h)
	}
	if from.Assignment != nil {
		return false, isAssigned("from", c.From)
	}
	if err := checkSelectors("names", c.Names); err != nil {
		return false, err
	}
	if len(c.Names) == 0 {
		return bad("names", "must be there")
	}
	owned, names := Selectors(from), []shard.Selector(nil)
	for _, s := range c.Names {
		if !shard.Covers(owned, s) {
			return bad("names", "must all be owned by shard %d, and none be named twice", c.From)
		}
		owned, names = shard.Without(owned, s), shard.With(names, s)
	}
	if err := CheckAuthor(c.By, c.Reason); err != nil {
		return false, err
	}
	if err := c.checkLimits(m.Map); err != nil {
		return false, err
	}
	to, err := c.destination(m, from)
	if err != nil {
		return false, err
	}
	h := &placementv1.Migration{
		Id: max(1, m.NextOperatorId), Kind: c.Kind, FromShard: c.From, ToShard: to, Names: EncodeSelectors(names),
		Reason: c.Reason, Actor: c.By, StartedUnixMs: c.StartedUnixMS,
	}
	m.Migrations = append(m.Migrations, h)
	m.NextOperatorId = h.Id + 1
	return true, nil
}

// destination finds the shard to which the names go, or makes it.
func (c BeginMigration) destination(m *mutableMap, from *placementv1.Shard) (uint32, error) {
	bad := func(field, format string, args ...any) (uint32, error) {
		return 0, &RuleError{field, fmt.Sprintf(format, args...)}
	}
	switch c.Kind {
	case placementv1.MigrationKind_MIGRATION_KIND_SPLIT, placementv1.MigrationKind_MIGRATION_KIND_ISOLATE:
	case placementv1.MigrationKind_MIGRATION_KIND_MERGE:
		if c.To == 0 {
			return bad("to", "must be a shard that has names, for others to merge with them")
		}
	case placementv1.MigrationKind_MIGRATION_KIND_HOME:
	default:
		return bad("kind", "must be a split, a merge, an isolation or a way home, not %d", c.Kind)
	}
	n, to, region := NodeByID(m.Map, c.Founder), ShardByID(m.Map, c.To), from.Region
	if c.To != 0 && (to == nil || c.To == c.From) {
		return bad("to", "must be another shard of the cluster; %d is not", c.To)
	}
	if c.Kind == placementv1.MigrationKind_MIGRATION_KIND_HOME {
		if region = to.GetRegion(); c.To == 0 {
			region = n.GetRegion()
		}
		if region == from.Region || !BelongTo(m.Map, region, c.Names) {
			return bad("names", "must all belong in the region to which they go, and not where they are; region %q is not that of their pin", region)
		}
	}
	if c.To != 0 {
		if to.Region != region {
			return bad("to", "must be in the region of shard %d, %s; shard %d is in %s", c.From, from.Region, c.To, to.Region)
		}
		if h := MigrationOf(m.Map, c.To); h != nil {
			return 0, inMigration("to", c.To, h)
		}
		if to.Assignment != nil {
			return 0, isAssigned("to", c.To)
		}
		return c.To, nil
	}
	if s := SpareOf(m.Map, region); s != nil {
		return s.Id, nil
	}
	switch {
	case n == nil:
		return 0, noSuchNode(c.Founder)
	case !Active(n):
		return bad("founder", "must be active to get a replica; %s is about to leave", n.Name)
	case region == from.Region && !slices.ContainsFunc(from.Replicas, func(r *placementv1.Replica) bool { return r.Node == n.Id }):
		return bad("founder", "must have a replica of shard %d; %s has none", c.From, n.Name)
	case len(m.Shards) >= MaxShards:
		return bad("shards", "must be at most %d: merge some", MaxShards)
	}
	s := &placementv1.Shard{
		Id: m.NextShardId, Region: region, Generation: 1, BootstrapReplica: m.NextReplicaId,
		Replicas: []*placementv1.Replica{{Id: m.NextReplicaId, Node: n.Id}},
	}
	m.Shards = append(m.Shards, s)
	m.NextShardId++
	m.NextReplicaId++
	return s.Id, nil
}

// checkLimits holds the cluster itself to what people allowed it, and everybody
// to what a map may carry.
func (c BeginMigration) checkLimits(m *placementv1.Map) error {
	if len(m.Migrations) >= MaxMigrations {
		return &RuleError{"migrations", fmt.Sprintf("must be at most %d in progress: wait, or cancel one", MaxMigrations)}
	}
	if c.By != "" {
		return nil
	}
	if b := BalanceOf(m); b.PausedBy != "" {
		return &RuleError{"balance", fmt.Sprintf("must not be paused; %s paused it: %s", b.PausedBy, b.PauseReason)}
	}
	if OwnMigrations(m) >= MaxOwnMigrations {
		return &RuleError{"migrations", fmt.Sprintf("must be at most %d in progress that the cluster began", MaxOwnMigrations)}
	}
	return nil
}

// OwnMigrations counts those that the cluster itself began. As with Running, what was
// called off and can't end keeps nobody else waiting.
func OwnMigrations(m *placementv1.Map) (n int) {
	for _, h := range m.GetMigrations() {
		if h.Actor == "" && h.CancelReason == "" {
			n++
		}
	}
	return n
}

func (c RecordMigration) apply(m *mutableMap) (bool, error) {
	i := slices.IndexFunc(m.Migrations, func(h *placementv1.Migration) bool { return h.Id == c.Migration })
	if i < 0 {
		if c.Migration != 0 && c.Migration < m.NextOperatorId {
			return false, nil // it is over, as was said
		}
		return false, &RuleError{"migration", fmt.Sprintf("must be in progress; %d is not", c.Migration)}
	}
	if err := checkSelectors("moved", c.Moved); err != nil {
		return false, err
	}
	h := m.Migrations[i]
	from, to := m.shard(h.FromShard), m.shard(h.ToShard)
	names, left, come := DecodeSelectors(h.Names), Selectors(from), Selectors(to)
	moved := false
	for _, s := range c.Moved {
		if !shard.Covers(names, s) {
			return false, &RuleError{"moved", fmt.Sprintf("must lie within the names of migration %d", h.Id)}
		}
		if !shard.Covers(come, s) {
			left, come, moved = shard.Without(left, s), shard.With(shard.Without(come, s), s), true
		}
	}
	if moved {
		from.Owns, to.Owns = EncodeSelectors(left), EncodeSelectors(come)
		from.Generation++
		to.Generation++
	}
	if c.Over {
		m.Migrations = slices.Delete(m.Migrations, i, i+1)
		if _, wants := DestinationVoters(m.Map, h); wants > 1 {
			m.abandon(to)
		}
	}
	return moved || c.Over, nil
}

// abandon drops a shard that was made for a migration and got neither names nor a second
// voter. If its founder's node is gone for good, nothing else could end it, and the
// next migration would wait for it as well. One that needs no second voter is kept: names
// may have been on their way to it, and sessions may have followed them.
func (m *mutableMap) abandon(s *placementv1.Shard) {
	founder := ReplicaByID(s, s.BootstrapReplica)
	if len(s.Owns) > 0 || voters(s) != 1 || founder == nil || founder.Learner {
		return
	}
	m.Shards = slices.DeleteFunc(m.Shards, func(o *placementv1.Shard) bool { return o.Id == s.Id })
	m.Operators = slices.DeleteFunc(m.Operators, func(o *placementv1.Operator) bool { return o.Shard == s.Id })
}

// Founds tells whether a replica that its node does not have is to begin the shard's
// group alone. It never was there then: a state that promised something to somebody
// does not go without a tombstone. Once others vote or the map knows of a name, the
// founder had a state, and one that is missing is lost like that of any voter.
func Founds(s *placementv1.Shard, r *placementv1.Replica) bool {
	if r.GetId() == 0 || r.GetId() != s.BootstrapReplica || len(s.Owns) > 0 {
		return false
	}
	for _, o := range s.Replicas {
		if o.Id != r.Id && !o.Learner {
			return false
		}
	}
	return true
}

func inMigration(field string, id uint32, h *placementv1.Migration) error {
	return &RuleError{field, fmt.Sprintf("must take part in no other migration; shard %d does in migration %d (%s)", id, h.Id, h.Reason)}
}

func isAssigned(field string, id uint32) error {
	return &RuleError{field, fmt.Sprintf("must own what the map says; shard %d has not said so since names were taken from a region that was lost", id)}
}

func validateMigrations(m *placementv1.Map) error {
	bad := func(format string, args ...any) error { return &RuleError{"migrations", fmt.Sprintf(format, args...)} }
	if len(m.Migrations) > MaxMigrations {
		return bad("must be at most %d, they are %d", MaxMigrations, len(m.Migrations))
	}
	last, busy := uint64(0), make(map[uint32]bool, 2*len(m.Migrations))
	for _, h := range m.Migrations {
		if h.GetId() <= last || h.GetId() >= m.NextOperatorId || slices.ContainsFunc(m.Operators, func(o *placementv1.Operator) bool { return o.Id == h.Id }) {
			return bad("must have rising ids from 1 to below next_operator_id %d, which no operator has", m.NextOperatorId)
		}
		last = h.Id
		from, to := ShardByID(m, h.FromShard), ShardByID(m, h.ToShard)
		if from == nil || to == nil || from.Id == 0 || to.Id == 0 || (from.Region != to.Region) != (h.Kind == placementv1.MigrationKind_MIGRATION_KIND_HOME) {
			return bad("must be between two lock shards of one region, or of two to bring names home; migration %d is not", h.Id)
		}
		if from == to || busy[from.Id] || busy[to.Id] {
			return bad("must be one per shard; shard %d or %d has another than %d", from.Id, to.Id, h.Id)
		}
		busy[from.Id], busy[to.Id] = true, true
		names := DecodeSelectors(h.Names)
		if err := checkSelectors("migrations", names); err != nil {
			return err
		}
		owned := slices.Concat(Selectors(from), Selectors(to))
		if len(names) == 0 || slices.ContainsFunc(names, func(s shard.Selector) bool { return !shard.Covers(owned, s) }) {
			return bad("must be about names that one of their shards owns; migration %d is not", h.Id)
		}
	}
	return nil
}
