// Package security tests TLS, authentication, the access policy and the rotation of credentials.
package security
