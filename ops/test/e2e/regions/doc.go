// Package regions tests clusters of several regions on the network that package wan emulates. It needs root.
package regions
