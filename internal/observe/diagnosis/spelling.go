package diagnosis

import (
	"maps"
	"regexp"
	"slices"
	"strings"
)

var labelPart = regexp.MustCompile(`[a-z]+|[0-9]+`)

// canonicalLabel removes case, punctuation and leading zeros from the name of a region or zone. Each number ends with
// a dot, so that rack-1-11 and rack-11-1 stay distinct.
func canonicalLabel(label string) string {
	var b strings.Builder
	for _, part := range labelPart.FindAllString(strings.ToLower(label), -1) {
		if part[0] <= '9' {
			part = strings.TrimLeft(part, "0") + "."
		}
		b.WriteString(part)
	}
	return b.String()
}

// canonicalZone also removes the name of the region from the start of the zone's name.
func canonicalZone(v server) string {
	return strings.TrimPrefix(canonicalLabel(v.zone), canonicalLabel(v.region))
}

// differentSpellings reports the regions and zones whose servers spell the name in several ways. Placement compares
// names exactly, so it takes each spelling for a failure domain of its own.
func differentSpellings(s *State) (found []Finding) {
	regions, zones := map[string][]server{}, map[string][]server{}
	for _, v := range s.servers() {
		region, zone := canonicalLabel(v.region), v.region+" "+canonicalZone(v)
		regions[region], zones[zone] = append(regions[region], v), append(zones[zone], v)
	}
	for _, key := range slices.Sorted(maps.Keys(regions)) {
		all := variants(regions[key], func(v server) string { return v.region })
		found = append(found, difference("spelling of a region", all,
			"Each spelling counts as a separate region. Restart a gateway with the right name. A node cannot "+
				"change its region, so add a new node and decommission the old node.")...)
	}
	for _, key := range slices.Sorted(maps.Keys(zones)) {
		all := variants(zones[key], func(v server) string { return v.zone })
		found = append(found, difference("spelling of a zone", all,
			"Each spelling counts as a separate zone, so the loss of that zone can stop shards. Use one spelling, "+
				"or clearly different names for different zones."+restarted)...)
	}
	return found
}
