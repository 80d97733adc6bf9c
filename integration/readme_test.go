package integration

import (
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestReadme runs the README's commands as written, and compares their output with the page. It adds only free ports to 'claviger dev'.
func TestReadme(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	page, bin := readPage(t, "README.md"), t.TempDir()
	u := &newUser{t: t, dir: "..", port: freePorts(t), env: append(readerEnvironment(bin), "GOBIN="+bin)}
	defer func() { t.Log(&u.transcript) }()
	for line := range strings.Lines(shellOf(page)) {
		switch line = strings.TrimSpace(line); line {
		case "go test ./...": // the short tier, which CI runs by itself
		case "claviger dev":
			u.dir = t.TempDir()
			u.starts(line, "Interrupt to stop")
		default:
			u.types(line)
		}
	}

	var keys []string
	refusals := 0
	keyLine := regexp.MustCompile(`(?m)^key +[0-9a-f]{64}$`)
	for _, example := range regexp.MustCompile(`(?m)^\$ ((?:.*\\\n)*.*)\n(.*)`).FindAllStringSubmatch(page, -1) {
		command, shown := example[1], example[2]
		if strings.HasPrefix(shown, "key ") {
			keys = append(keys, keyLine.FindString(u.types(command, keyLine.String())))
			continue
		}
		refusals++
		u.types("! "+command, regexp.QuoteMeta(strings.Trim(shown, "… ")))
		// The refused request must be one for the key that the page has shown.
		keys = append(keys, keyLine.FindString(u.types(replaceOnce(t, command, "--image thief", "--image orders"))))
	}
	if refusals != 1 || len(keys) != 3 || keys[0] != keys[1] || keys[0] != keys[2] {
		t.Errorf("got %d refusals and the keys %q, want one refusal and the same key three times", refusals, keys)
	}
}
