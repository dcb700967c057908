// Package settings tests team files, the history of the settings and the input of the commands that change them, with
// up to 1,500 teams.
package settings
