package fnd

import (
	"fmt"
	"net/http"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/cors"
	"github.com/claviger/claviger/internal/revision"
)

// allowOrigins lets web pages from the listed origins read the API's responses.
func allowOrigins(list []string, api http.Handler) http.Handler {
	return cors.Allow(list, []string{revision.Header}, []string{revision.Header}, api)
}

// checkOrigins refuses any entry that is not an origin in the form in which a browser sends it.
func checkOrigins(list []string) error {
	if err := cors.Check(list); err != nil {
		return fmt.Errorf("%w: cors: %w", daemon.ErrConfig, err)
	}
	return nil
}
