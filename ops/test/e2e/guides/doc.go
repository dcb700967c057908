// Package guides runs the commands and programs of the documents, and the examples.
package guides
