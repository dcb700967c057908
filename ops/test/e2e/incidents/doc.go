// Package incidents stages real faults, and checks the findings, alerts and runbook entries that an admin relies on.
package incidents
