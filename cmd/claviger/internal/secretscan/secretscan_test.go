package secretscan

import (
	"strings"
	"testing"
)

func TestFindings(t *testing.T) {
	var scanner Scanner
	scanner.AddPassword("DB_PASSWORD", "hunter2")
	hex := strings.Repeat("a1", 32)
	almostAChunk := strings.Repeat(" ", len(scanner.buffer)-3)
	for _, c := range []struct{ name, content, want string }{
		{"/app/.env", "A=b", "secret variables"},
		{"/app/.env", "", ""},
		{"/app/.env.example", "A=b", ""},
		{"/usr/local/go/go.env", "A=b", ""},
		{"/root/.aws/credentials", "a", "logins"},
		{"/app/.git/config", "a", "Git"},
		{"alice.key", hex + "\r\n", "operator key"},
		{"app.sha256", hex, ""},
		{"grant", `{"format": "claviger/audit-grant/v1"}`, "audit grant"},
		{"token", "claviger." + strings.Repeat("A7", 13), "agent"},
		{"token", "claviger-sealing." + strings.Repeat("A7", 13), "agent"},
		{"conf", almostAChunk + "hunter2", "DB_PASSWORD"},
		{"conf", "hunter2" + almostAChunk + "-----BEGIN " + "PRIVATE KEY-----\n", "private key"},
	} {
		got, err := scanner.Scan(c.name, strings.NewReader(c.content))
		if err != nil {
			t.Fatalf("scan %s: %v", c.name, err)
		}
		if !strings.Contains(string(got), c.want) || (c.want == "" && got != "") {
			t.Errorf("finding for %s = %q, want %q", c.name, got, c.want)
		}
	}
}
