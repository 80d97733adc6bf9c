package fnd

import (
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/backup"
)

// claimedHost returns an empty host, and a connection of its admin.
func claimedHost(t *testing.T) (*managedHost, *tls.ConnectionState) {
	h := &managedHost{folder: manageapi.Folder(t.TempDir())}
	h.settings = &manage.Settings{Folder: h.folder, Config: "fn.yaml", Log: slog.New(slog.DiscardHandler)}
	key, _, _ := ed25519.GenerateKey(nil)
	admin := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{PublicKey: key}}}
	if err := h.settings.Claim(manage.CallerKey(admin)); err != nil {
		t.Fatal(err)
	}
	return h, admin
}

// An attacker claims an empty host, starts a restore, and delays its files until the operators have taken over. The upload must then
// fail.
func TestUploadDoesNotOutlastATakeOver(t *testing.T) {
	t.Parallel()
	h, callerTLS := claimedHost(t)
	body, sender := io.Pipe()
	parts := multipart.NewWriter(sender)
	r := httptest.NewRequest(http.MethodPost, manageapi.RestorePath, body)
	r.TLS = callerTLS
	r.Header.Set("Content-Type", parts.FormDataContentType())
	go func() {
		_, _ = io.WriteString(sender, "\r\n") // returns when the handler reads
		if !h.Claimable() || h.settings.Claim(strings.Repeat("ab", 32)) != nil {
			t.Error("the operators cannot take the host over")
		}
		sender.CloseWithError(errors.Join(parts.WriteField(backup.ListName, "planted"), parts.Close()))
	}()
	if _, err := h.postRestore(nil, r); err == nil || h.hasData() {
		t.Fatalf("the next start would use the attacker's data; postRestore returned %v", err)
	}
}

func TestBadUploadLeavesNothing(t *testing.T) {
	t.Parallel()
	h, admin := claimedHost(t)
	upload := func(cut int, names ...string) error {
		var body bytes.Buffer
		parts := multipart.NewWriter(&body)
		for _, name := range names {
			_ = parts.WriteField(name, "content")
		}
		parts.Close()
		r := httptest.NewRequest(http.MethodPost, manageapi.RestorePath, bytes.NewReader(body.Bytes()[:body.Len()-cut]))
		r.Header.Set("Content-Type", parts.FormDataContentType())
		r.TLS = admin
		_, err := h.postRestore(nil, r)
		return err
	}
	for cut := 3; cut < 300; cut += 7 {
		if upload(cut, "one.a", backup.ListName) == nil {
			t.Fatalf("an upload without its last %d bytes is accepted", cut)
		}
	}
	for _, name := range []string{"../setup.pub", "../one.a", "backup-access.json", ""} {
		if upload(0, name, backup.ListName) == nil {
			t.Fatalf("the name %q is accepted", name)
		}
	}
	if left, _ := os.ReadDir(string(h.folder)); len(left) > 1 { // besides setup.pub
		t.Fatalf("left behind: %v", left)
	}
	if err := upload(0, "one.a", backup.ListName); err != nil || !h.folder.Has(restoredDir+"/one.a") {
		t.Fatalf("a complete upload did not store one.a; error: %v", err)
	}

	// A project that is deployed between the upload and the next start must not be overwritten.
	err := errors.Join(h.folder.Write("data/project-1.a", strings.NewReader("x")), h.installRestored(&Config{Data: h.pathOf(manageapi.DataDir)}))
	if err != nil || !h.folder.Has("data/project-1.a") {
		t.Fatal("the project is gone:", err)
	}
}
