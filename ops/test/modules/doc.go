// Package modules tests the SDK's modules as applications consume them. It needs the module proxy.
package modules
