package fn

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/functions/client"
)

// 'fn test' serves the functions only below a secret path, so that other local programs and web pages cannot call them.
func TestFunctionsUnderTestAreOnASecretPath(t *testing.T) {
	t.Parallel()
	u := &tester{url: "http://127.0.0.1:7/SECRET/"}
	u.functions.Store(&testedProject{anonymous: &client.Client{}}) // every call through this client fails, but with the status 200
	for path, code := range map[string]int{
		"/SECRET/add": http.StatusOK, "/add": http.StatusNotFound, "add": http.StatusNotFound, "": http.StatusNotFound, "/SECRE/add": http.StatusNotFound,
		"/ET/add": http.StatusNotFound, "ET/add": http.StatusNotFound, "/SECRET/more/add": http.StatusNotFound, "//add": http.StatusNotFound,
	} {
		r := httptest.NewRequest(http.MethodPost, "http://127.0.0.1:7/", strings.NewReader("[]"))
		r.URL.Path = path
		w := httptest.NewRecorder()
		u.ServeHTTP(w, r)
		if w.Code != code {
			t.Errorf("%q: status %d, want %d: %s", path, w.Code, code, w.Body)
		}
	}
}
