package postgres

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// writeCredentials writes every kind of file that libpq reads into a new folder, and returns the folder and the certificate.
func writeCredentials(t *testing.T) (dir string, certificate []byte) {
	t.Helper()
	public, private, keyErr := ed25519.GenerateKey(nil)
	template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour)}
	certificate, certErr := x509.CreateCertificate(rand.Reader, template, template, public, private)
	key, marshalErr := x509.MarshalPKCS8PrivateKey(private)
	dir = t.TempDir()
	if err := errors.Join(keyErr, certErr, marshalErr, os.Mkdir(filepath.Join(dir, ".postgresql"), 0o700)); err != nil {
		t.Fatal(err)
	}
	both := append(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})...)
	for name, content := range map[string][]byte{
		".pgpass": []byte("*:*:*:*:secret\n"), "services": []byte("[default]\nkey=secret\n"), "both.pem": both,
		".postgresql/root.crt": both, ".postgresql/postgresql.crt": both, ".postgresql/postgresql.key": both,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir, certificate
}

func TestURLNamesNoPrivateFile(t *testing.T) {
	t.Parallel()
	private, _ := writeCredentials(t)
	host, _ := writeCredentials(t)
	if err := os.Symlink(private, filepath.Join(host, "folder")); err != nil {
		t.Fatal(err)
	}
	for query, file := range map[string]string{
		"passfile=": ".pgpass", "%70assfile=": ".pgpass", " passfile=": ".pgpass", "passfile=.pgpass&passfile=": ".pgpass",
		"service=default&servicefile=": "services", "servicefile=": "services", "sslrootcert=": "both.pem",
		"sslkey=both.pem&sslcert=": "both.pem", "sslcert=both.pem&sslkey=": "both.pem",
		"sslcrl=": "both.pem", "sslcrldir=": ".postgresql", "sslkeylogfile=": "services",
	} {
		link := rand.Text()
		if err := os.Symlink(filepath.Join(private, file), filepath.Join(host, link)); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{private + "/" + file, "../" + filepath.Base(private) + "/" + file, "folder/" + file, link} {
			for _, start := range []string{"postgres://me@db/shop?", "postgres://me?x@db/shop?", "postgres://[a?user=b]/shop?", "host=db "} {
				if err := (Config{URL: start + query + name, Dir: host}).Check(); !errors.Is(err, ErrConfig) {
					t.Errorf("%s: %v, want ErrConfig", start+query+name, err)
				}
			}
		}
	}
	if err := (Config{URL: "postgres://me@db/shop?passfile=url.go"}).Check(); !errors.Is(err, ErrConfig) {
		t.Errorf("a file without Dir: %v, want ErrConfig", err)
	}
	if err := (Config{URL: "postgres://db?password=a&Secret=1"}).Check(); err == nil || strings.Contains(err.Error(), "Secret") {
		t.Errorf("the rest of a password: %v, want a refusal that hides it", err)
	}
}

func TestNoDefaultFileOrVariableIsRead(t *testing.T) {
	home, _ := writeCredentials(t)
	t.Setenv("HOME", home)
	t.Setenv("PGPASSWORD", "")
	c := Config{URL: "postgres://me@db/shop?sslmode=require&sslcertmode=require", Dir: home}
	p, err := c.poolConfig()
	if err != nil {
		t.Fatal(err)
	}
	if p.ConnConfig.Password != "" || p.ConnConfig.TLSConfig.RootCAs != nil {
		t.Error("~/.pgpass or ~/.postgresql/root.crt was read")
	}
	if err := os.WriteFile(filepath.Join(home, ".postgresql/postgresql.key"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := c.Check(); err != nil { // pgx would refuse the empty key
		t.Errorf("~/.postgresql/postgresql.key was read: %v", err)
	}
	for _, name := range []string{"PGPASSFILE", "PGSERVICE", "PGSERVICEFILE", "PGSSLCERT", "PGSSLKEY", "PGSSLROOTCERT"} {
		t.Setenv(name, "default")
		if err := c.Check(); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), name+" is not supported") {
			t.Errorf("%s is not refused by name: %v", name, err)
		}
		t.Setenv(name, "")
	}
}

func TestFilesOfTheHostAreUsed(t *testing.T) {
	t.Setenv("PGPASSWORD", "")
	dir, certificate := writeCredentials(t)
	_, other := writeCredentials(t)
	for _, mode := range []string{"sslmode=require", "ssl=true", "sslmode=verify-ca"} {
		text := "postgres://me@a,b/shop?" + mode + "&passfile=.pgpass&sslrootcert=both.pem&sslcert=both.pem&sslkey=" + dir + "/both.pem"
		p, err := Config{URL: text, Dir: dir}.poolConfig()
		if err != nil {
			t.Fatal(err)
		}
		if p.ConnConfig.Password != "secret" {
			t.Errorf("password = %q, want that of the file", p.ConnConfig.Password)
		}
		second := p.Copy().ConnConfig.Fallbacks[0].TLSConfig
		if err := second.VerifyPeerCertificate([][]byte{certificate}, nil); err != nil {
			t.Errorf("%s: the right server is refused: %v", mode, err)
		}
		if second.VerifyPeerCertificate([][]byte{other}, nil) == nil {
			t.Errorf("%s: another server is accepted", mode)
		}
		if pair, err := second.GetClientCertificate(nil); err != nil || !slices.Equal(pair.Certificate[0], certificate) {
			t.Errorf("%s: the client's certificate is not that of the file: %v", mode, err)
		}
	}
}
