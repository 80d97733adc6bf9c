package loopback

import (
	"crypto/subtle"
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// The errors of Guard.Check.
var (
	ErrHost    = errors.New("the header Host must be localhost or a loopback address")
	ErrBrowser = errors.New("this server refuses requests with Origin or Sec-Fetch-Site")
	ErrToken   = errors.New("the token is missing or wrong")
)

// Guard decides which requests may use a server. The zero value refuses all.
type Guard struct {
	Token   string
	OverTCP bool
}

// Check returns nil if the request may use the server. token is what the caller has presented in a header. Check refuses
// requests from browsers even with the right token.
func (g Guard) Check(r *http.Request, token string) error {
	// 1. A web page can point its own host name at the loopback address (DNS rebinding). The browser then sends that
	// name as Host, and may omit both headers that step 2 looks for.
	if g.OverTCP && !isLoopback(r.Host) {
		return ErrHost
	}
	// 2. Browsers add Sec-Fetch-Site to every request to a loopback address, including frames and navigations. Older
	// browsers add Origin to requests from scripts. The server has no pages, so no origin is legitimate.
	if r.Header["Origin"] != nil || r.Header["Sec-Fetch-Site"] != nil {
		return ErrBrowser
	}
	// 3. Other users of this machine can reach the loopback address too, so require the token. A web page cannot send
	// its header without a CORS preflight, which step 2 refuses.
	if g.Token == "" || subtle.ConstantTimeCompare([]byte(token), []byte(g.Token)) != 1 {
		return ErrToken
	}
	return nil
}

func isLoopback(host string) bool {
	name := (&url.URL{Host: host}).Hostname()
	address, err := netip.ParseAddr(name)
	return strings.EqualFold(name, "localhost") || (err == nil && address.IsLoopback())
}
