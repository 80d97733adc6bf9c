// Package cors allows web pages from listed origins to call an HTTP API (cross-origin resource sharing).
package cors

import (
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/rs/cors"
)

// preflightSeconds is how long a browser may cache a preflight response. No browser caches one for more than a day.
const preflightSeconds = 24 * 60 * 60

// Allow returns a handler that lets pages from the given origins send GET and POST requests to api, and read the responses.
// Pages may send requestHeaders and read responseHeaders, in addition to the usual headers. If there are no origins, Allow
// returns api unchanged.
func Allow(origins []string, requestHeaders, responseHeaders []string, api http.Handler) http.Handler {
	if len(origins) == 0 {
		return api
	}
	return cors.New(cors.Options{
		AllowedOrigins:      origins,
		AllowedMethods:      []string{http.MethodGet, http.MethodPost},
		AllowedHeaders:      append([]string{"Content-Type"}, requestHeaders...),
		ExposedHeaders:      append([]string{"Retry-After"}, responseHeaders...),
		MaxAge:              preflightSeconds,
		AllowPrivateNetwork: true, // a public page may call a private address, because its origin is listed
	}).Handler(api)
}

// Check returns an error for an origin that no browser would send. Otherwise a typo would make a page fail silently.
func Check(origins []string) error {
	for _, o := range origins {
		if o == "*" {
			continue
		}
		if why := originProblem(o); why != "" {
			return fmt.Errorf("%q %s; write an origin such as https://app.example.org, or '*' for all", o, why)
		}
	}
	return nil
}

// originProblem returns the reason why text is not a valid origin, or "" if it is valid. The port may be "*".
func originProblem(text string) string {
	plain, anyPort := strings.CutSuffix(text, ":*")
	u, err := url.Parse(plain)
	switch {
	case err != nil, u.Host == "":
		return "is not scheme://host"
	case u.Scheme != "https" && u.Scheme != "http":
		return "is neither https nor http"
	case u.User != nil, u.Path != "", u.RawQuery != "", u.Fragment != "", strings.ContainsAny(plain, "?#"):
		return "has more than scheme, host and port"
	case strings.Contains(u.Host, "*"):
		return "has a * that is not the port"
	case plain != strings.ToLower(plain):
		return "has capital letters, which browsers do not send"
	case anyPort && u.Port() != "":
		return "has two ports"
	case u.Port() == "" && strings.HasSuffix(u.Host, ":"), u.Port() != "" && !validPort(u.Port()):
		return "has no valid port"
	case u.Scheme == "https" && u.Port() == "443", u.Scheme == "http" && u.Port() == "80":
		return "has the scheme's default port, which browsers omit"
	}
	return ""
}

func validPort(text string) bool {
	n, err := strconv.ParseUint(text, 10, 16)
	return err == nil && n > 0 && strconv.FormatUint(n, 10) == text
}
