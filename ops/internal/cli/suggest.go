package cli

import (
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// maxSuggestionDistance is the maximum edit distance of a suggested command.
const maxSuggestionDistance = 2

// statusSpellings are the commands under which an admin may look for a part of cluster status.
var statusSpellings = []string{"node status", "hot nodes", "balance status", "cluster health"}

// removalVerbs are the words for removing an object. Each noun has at most one of them as a command.
var removalVerbs = []string{"rm", "remove", "delete", "decommission", "release", "revoke", "cancel"}

// suggestions returns the commands that a user may have meant by a word that is no command of the group.
func suggestions(group *cobra.Command, word string) (paths []string) {
	if slices.Contains(statusSpellings, group.Name()+" "+word) {
		return []string{"mortise cluster status"}
	}
	for _, c := range descendants(group) {
		isSynonym := slices.Contains(removalVerbs, word) && slices.Contains(removalVerbs, c.Name())
		if isSynonym && c.Parent() == group || c.Name() == word {
			paths = append(paths, c.CommandPath())
		}
	}
	if len(paths) > 0 {
		return paths
	}
	// A greater distance could replace every letter, and turn rm into ls.
	group.SuggestionsMinimumDistance = min(maxSuggestionDistance, len(word)-1)
	for _, name := range group.SuggestionsFor(word) {
		paths = append(paths, group.CommandPath()+" "+name)
	}
	return paths
}

// hasFlagBelow reports whether a command below the group has a flag with the given name or shorthand.
func hasFlagBelow(group *cobra.Command, name string) (found bool) {
	for _, c := range descendants(group) {
		c.Flags().VisitAll(func(f *pflag.Flag) { found = found || f.Name == name || f.Shorthand == name })
	}
	return found
}

func descendants(group *cobra.Command) (all []*cobra.Command) {
	for _, c := range group.Commands() {
		if c.IsAvailableCommand() {
			all = append(append(all, c), descendants(c)...)
		}
	}
	return all
}
