// Package languages tests clients in languages without an SDK: the programs of docs/use/any-language.md, and clients
// that are generated from openapi.yaml and lock.proto.
package languages
