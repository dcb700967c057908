// Package model checks a Promela model of the lease, migration and recovery protocols with Spin. README.md describes
// the model, its bounds and its switches.
package model
