package httpapi

import (
	"bytes"
	"encoding/base64"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// bufferKeepingWriter keeps the buffer that a handler has written, and not only a copy of it.
type bufferKeepingWriter struct {
	*httptest.ResponseRecorder
	buffer []byte
}

func (w *bufferKeepingWriter) Write(b []byte) (int, error) {
	w.buffer = b
	return w.ResponseRecorder.Write(b)
}

func TestReleasedKeysAreWiped(t *testing.T) {
	t.Parallel()
	for name, replyWith := range map[string]func(key []byte) any{
		"a key":               func(key []byte) any { return api.KeyReply{Key: key} },
		"a secret":            func(key []byte) any { return api.SecretReply{Key: key} },
		"a draft of a secret": func(key []byte) any { return api.SecretDraft{Key: key} },
	} {
		key := bytes.Repeat([]byte{7}, 32)
		encoded := base64.StdEncoding.EncodeToString(key)
		w := &bufferKeepingWriter{ResponseRecorder: httptest.NewRecorder()}
		ctx := api.WithReader(t.Context(), api.KnownRevision())
		request := httptest.NewRequestWithContext(ctx, http.MethodPost, "/", nil)
		new(handler).writeResponse(w, request, route{}, replyWith(key), nil)

		if !strings.Contains(w.Body.String(), encoded) {
			t.Errorf("%s: the response lacks the key: %s", name, w.Body)
		}
		if !bytes.Equal(key, make([]byte, len(key))) {
			t.Errorf("%s: the reply still has the key", name)
		}
		if len(w.buffer) == 0 || bytes.Contains(w.buffer, []byte(encoded)) {
			t.Errorf("%s: the buffer of the response is %q, want it cleared", name, w.buffer)
		}
	}
}
