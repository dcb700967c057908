// Package placementservice serves the admin API and the placement map, and connects the placement driver to the
// cluster. Status, verification, export and recovery work without the meta shard's leader. The package also evaluates
// the cluster's health periodically, for the metrics and the history.
package placementservice
