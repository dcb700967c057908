package gateway

import (
	"encoding/hex"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/sessiontoken"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// The burst covers the start of a fleet, and the rate, in lines per second, bounds what a client can add to the log.
const sessionLogRate, sessionLogBurst = 10, 1000

// logOpened records the address of a new session, so that an admin can find the host of a holder. The token is a
// secret, so the line has only the public ID.
func (g *Gateway) logOpened(caller api.Caller, opened *lockv1.OpenSessionResponse) {
	id, _ := sessiontoken.Public(opened.SessionId) // this gateway has minted the token
	g.sessionLog.Info("session opened", "session", hex.EncodeToString(id[:]), "address", caller.Addr)
}
