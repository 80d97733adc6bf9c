package gate

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

func TestReferenceListsEveryWarning(t *testing.T) {
	t.Parallel()
	source, err := os.ReadFile("warning.go")
	if err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile("../../../../docs/reference/policies.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "### Warnings")
	section, _, _ = strings.Cut(section, "\n## ")
	codes := regexp.MustCompile(`Warn\w+ += "(\w+)"`).FindAllStringSubmatch(string(source), -1)
	if len(codes) == 0 {
		t.Fatal("warning.go declares no codes")
	}
	for _, code := range codes {
		if !strings.Contains(section, "`"+code[1]+"`") {
			t.Errorf("the reference does not list the warning %s", code[1])
		}
	}
}
