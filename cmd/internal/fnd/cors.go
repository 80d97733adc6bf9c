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

// checkOrigins refuses entries that are not origins as a browser sends them.
func checkOrigins(list []string) error {
	if err := cors.Check(list); err != nil {
		return fmt.Errorf("%w: cors: %w", daemon.ErrConfig, err)
	}
	return nil
}
