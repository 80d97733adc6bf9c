// Package cors lets pages of listed origins call an HTTP API from browsers (CORS).
package cors

import (
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/rs/cors"
)

// preflightSeconds is how long a browser may remember what it was allowed. None keeps it for longer than a day.
const preflightSeconds = 24 * 60 * 60

// Allow lets pages of the listed origins read the answers of api, which takes GET and POST. sent and read are headers that they
// may send and read beside the usual ones. Without any origin the API is as if browsers did not exist.
func Allow(list []string, sent, read []string, api http.Handler) http.Handler {
	if len(list) == 0 {
		return api
	}
	return cors.New(cors.Options{
		AllowedOrigins:      list,
		AllowedMethods:      []string{http.MethodGet, http.MethodPost},
		AllowedHeaders:      append([]string{"Content-Type"}, sent...),
		ExposedHeaders:      append([]string{"Retry-After"}, read...),
		MaxAge:              preflightSeconds,
		AllowPrivateNetwork: true, // a public page may call a host on a private address: its origin is listed
	}).Handler(api)
}

// Check refuses what no browser would ever send, so that a slip of the pen is not a page that silently fails.
func Check(list []string) error {
	for _, o := range list {
		if o == "*" {
			continue
		}
		if why := wrong(o); why != "" {
			return fmt.Errorf("%q %s; write an origin such as https://app.example.org, or '*' for all", o, why)
		}
	}
	return nil
}

func wrong(text string) string {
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
