package postgrestest

import (
	"crypto/rand"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
)

// Variable is the environment variable that names a server for tests, as a URL.
const Variable = "CLAVIGER_POSTGRES"

var shared struct {
	sync.Mutex
	main   bool // Main will end it
	server *Server
}

// Main runs the tests of a package that share one server, and returns their exit code: call it from TestMain. Without it each
// test starts a server of its own.
func Main(m *testing.M) int {
	shared.main = true
	code := m.Run()
	shared.Lock()
	defer shared.Unlock()
	if s := shared.server; s != nil {
		s.remove(quiet{})
	}
	return code
}

// quiet is for the end, when there is no test left that could fail.
type quiet struct{ testing.TB }

func (quiet) Helper()               {}
func (quiet) Fatal(...any)          {}
func (quiet) Fatalf(string, ...any) {}
func (quiet) Error(...any)          {}

// Shared returns a server that the tests of a package share. A test that stops or changes it must restore it, and not be parallel.
func Shared(t testing.TB) *Server {
	t.Helper()
	shared.Lock()
	defer shared.Unlock()
	if !shared.main {
		return Start(t)
	}
	if shared.server == nil {
		s, whole := create(t, nil), false
		defer func() {
			if !whole {
				s.remove(quiet{})
			}
		}()
		s.found(t)
		shared.server, whole = s, true
	}
	return shared.server
}

// Schema returns the URL of a server, and the name of a schema there that nobody uses. What the test puts into it is dropped at
// its end.
func Schema(t testing.TB) (url, schema string) {
	t.Helper()
	if url = os.Getenv(Variable); url == "" {
		url = Shared(t).URL()
	}
	return url, newSchema(t, url)
}

// Schema is like the function of that name, on this server.
func (s *Server) Schema(t testing.TB) string {
	t.Helper()
	return newSchema(t, s.URL())
}

func newSchema(t testing.TB, url string) string {
	schema := "test-" + strings.ToLower(rand.Text()[:12])
	t.Cleanup(func() { execute(t, url, "drop schema if exists "+pgx.Identifier{schema}.Sanitize()+" cascade") })
	return schema
}
