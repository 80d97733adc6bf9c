package guestlogs

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/cmd/internal/container/logapi"
)

func TestContainersCannotControlTheTerminal(t *testing.T) {
	for text, want := range map[string]string{
		"\x1b[1;32mready\x1b[0m in Zürich": "ready in Zürich",
		"\x1b]0;title\a":                   `\u001b]0;title\u0007`,
		"\x1b\x1b[m[2J":                    `\u001b[2J`,
		"a\rdb * stopped":                  `a\u000ddb * stopped`,
		"a\ndb * stopped":                  "a\nweb | db * stopped",
		"\u009b2J\u202e\x9b":               `\u009b2J\u202e\x9b`,
	} {
		var out strings.Builder
		if err := printEntry(&cli.Streams{Out: &out}, logapi.Entry{Source: "web", Text: text}, false); err != nil {
			t.Fatal(err)
		}
		if out.String() != "web | "+want+"\n" {
			t.Errorf("%q is printed as %q, want %q after the name", text, &out, want)
		}
	}
}

func TestAddressesGetTheDefaultPort(t *testing.T) {
	for address, want := range map[string]string{
		"notes.example": "notes.example:7601", "127.0.0.1:1": "127.0.0.1:1", "::1": "[::1]:7601", "[::1]": "[::1]:7601",
		"https://notes.example": "", "root@notes.example": "", "notes.example:x": "", ":1": "",
	} {
		if got, err := withDefaultPort(address); got != want {
			t.Errorf("%s: got %q (%v), want %q", address, got, err, want)
		}
	}
}

func TestMistakesNameTheirCause(t *testing.T) {
	t.Chdir(t.TempDir())
	clitest.Write(t, "cluster.json", "{}")
	const address = "logs --address notes.invalid"
	for line, want := range map[string]string{
		"ps":                             "--address is missing",
		"ps --policy acme/notes":         "without --address",
		"logs --tail ten":                "write a number of lines",
		"logs web --system":              "do not name any",
		address:                          "--policy must name",
		address + " --policy acme/notes": "--key is missing",
		address + " --policy acme/notes --key k --ca cluster.json": "is not a PEM file",
	} {
		_, _, stderr := clitest.Program(PsCommand, LogsCommand).Output(t, nil, strings.Fields(line)...)
		if !strings.Contains(stderr, want) {
			t.Errorf("%s: got %q, want %q", line, stderr, want)
		}
	}
}
