package httpserver

import (
	"net/http"
	"strings"
)

// BearerToken returns the token in a request's header Authorization, or "". RFC 9110 allows the scheme in any case, and several
// spaces after it.
func BearerToken(r *http.Request) string {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return strings.TrimSpace(token)
}
