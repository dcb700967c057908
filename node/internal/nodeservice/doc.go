// Package nodeservice serves gateways. Each stream has a reader, which passes requests and renewals to the workers, and
// a writer, which empties a bounded outbox. The package also keeps the gateways' reports of their status, callers and
// usage.
package nodeservice
