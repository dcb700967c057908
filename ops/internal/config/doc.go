// Package config loads the configuration of `mortise server run` from a YAML file, MORTISE_* environment
// variables and --set flags, in increasing order of precedence. It reports all problems at once, each with
// its source.
//
// The reference page docs/reference/config.md is generated from the comments in settings.go.
package config

//go:generate go run ./reference -source settings.go -out ../../../docs/reference/config.md
