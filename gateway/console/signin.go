package console

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/proto/textfile"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	cookieName     = "mortise_console"
	cookieLifetime = 12 * time.Hour
	// maxTokenBytes keeps the cookie within the 4,096 bytes that browsers accept.
	maxTokenBytes = 3000
)

// cookieCipher returns the cipher of the sign-in cookie. The token is encrypted because browsers send a cookie to all
// ports of a host. A cookie that leaks is thus of no use for the API, and expires.
func cookieCipher(k clusterkey.Key) cipher.AEAD {
	block, _ := aes.NewCipher(k.Derive("console cookie")) // the key has a valid size
	aead, _ := cipher.NewGCMWithRandomNonce(block)        // the block is AES
	return aead
}

func sealToken(keys clusterkey.Keys, token string, expires time.Time) string {
	plain := append(binary.BigEndian.AppendUint64(nil, uint64(expires.Unix())), token...)
	return base64.RawURLEncoding.EncodeToString(cookieCipher(keys.Primary()).Seal(nil, nil, plain, nil))
}

// openToken returns the token in a cookie, or "" if the cookie is invalid or has expired.
func openToken(keys clusterkey.Keys, cookie string, now time.Time) string {
	sealed, _ := base64.RawURLEncoding.DecodeString(cookie) // a malformed cookie fails to open
	for _, k := range keys {
		plain, err := cookieCipher(k).Open(nil, nil, sealed, nil)
		if err == nil && now.Unix() < int64(binary.BigEndian.Uint64(plain)) {
			return string(plain[8:])
		}
	}
	return ""
}

func (v *visit) cookieToken() string {
	cookie, err := v.r.Cookie(cookieName)
	if err != nil {
		return ""
	}
	return openToken(v.cfg.ClusterKeys.Keys(), cookie.Value, time.Now())
}

// setCookie stores a value until the browser exits. An empty value deletes the cookie. The cookie has no path, so
// the browser restricts it to the directory in which it sees the console (U6).
func (v *visit) setCookie(value string) {
	cookie := &http.Cookie{
		Name: cookieName, Value: value, HttpOnly: true,
		// Lax admits links from alerts and chats. The Origin header reveals TLS at a proxy.
		SameSite: http.SameSiteLaxMode, Secure: v.r.TLS != nil || strings.HasPrefix(v.r.Header.Get("Origin"), "https:"),
	}
	if value == "" {
		cookie.MaxAge = -1
	}
	http.SetCookie(v.w, cookie)
}

// identify authenticates the request. A token, if given, replaces its Authorization header.
func (v *visit) identify(token string) (err error) {
	v.caller = api.HTTPCaller(v.r)
	if token != "" {
		v.caller.Credential.Authorization = "Bearer " + token
	}
	v.identity, err = v.cfg.Identify(v.r.Context(), v.caller)
	return err
}

// authenticate reports whether the viewer has an identity. If not, it responds.
func (v *visit) authenticate() bool {
	switch err := v.identify(v.cookieToken()); status.Code(err) {
	case codes.OK:
		return true
	case codes.Unauthenticated:
		v.redirect(link("sign-in", "next", self(v.r.URL)))
	default:
		v.render(page{Template: "error", Title: "Unavailable", Data: v.explain(err),
			Status: http.StatusServiceUnavailable})
	}
	return false
}

type signInData struct{ Next, Error string }

// signInForm also explains why the browser's present credential, if any, is not accepted.
func (v *visit) signInForm() {
	var message string
	if err := v.identify(v.cookieToken()); err != nil && reason.FromError(err) != reason.CredentialMissing {
		message = status.Convert(err).Message()
	}
	v.renderSignIn(http.StatusOK, message)
}

func (v *visit) renderSignIn(code int, message string) {
	v.identity = nil // hides the navigation
	v.render(page{Template: "sign-in", Title: "Sign in", Static: true, Status: code,
		Data: signInData{Next: v.param("next"), Error: message}})
}

func (v *visit) signIn() {
	token := textfile.Trim(v.r.PostFormValue("token"))
	if token == "" || len(token) > maxTokenBytes {
		v.renderSignIn(http.StatusBadRequest, fmt.Sprintf("the token must have 1 to %d bytes", maxTokenBytes))
	} else if err := v.identify(token); err != nil {
		v.renderSignIn(http.StatusForbidden, status.Convert(err).Message())
	} else {
		v.setCookie(sealToken(v.cfg.ClusterKeys.Keys(), token, time.Now().Add(cookieLifetime)))
		v.redirect(pageOrOverview(v.param("next")))
	}
}

func (v *visit) signOut() {
	v.setCookie("")
	v.redirect(link(""))
}

// pageOrOverview restricts a target that the request supplied to the console's pages, to prevent open redirects.
func pageOrOverview(target string) string {
	u, err := url.Parse(target)
	if err != nil || pages["GET "+Prefix+u.Path] == nil && u.Path != link("") {
		return link("")
	}
	return self(u)
}
