package cors

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestAllow(t *testing.T) {
	t.Parallel()
	api := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) })
	const page = "https://shop.example.org"
	for origin, allowed := range map[string]bool{page: true, "https://evil.example": false} {
		r := httptest.NewRequest(http.MethodPost, "/", nil)
		r.Header.Set("Origin", origin)
		for _, list := range [][]string{{page}, nil} {
			out := httptest.NewRecorder()
			Allow(list, nil, nil, api).ServeHTTP(out, r)
			if got := out.Header().Get("Access-Control-Allow-Origin") == origin; got != (allowed && list != nil) || out.Code != http.StatusTeapot {
				t.Errorf("%s with %q: %v", origin, list, out.Header())
			}
		}
	}
	if err := Check([]string{"*", page, "http://localhost:*"}); err != nil {
		t.Error(err)
	}
	if err := Check([]string{page + "/"}); err == nil {
		t.Error("Check accepted an origin with a path")
	}
}
