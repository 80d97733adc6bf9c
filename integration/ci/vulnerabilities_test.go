//go:build linux

package ci_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

func scanConfig(goVersion string, databaseAge time.Duration) string {
	modified := time.Now().Add(-databaseAge).UTC().Format(time.RFC3339)
	return fmt.Sprintf(`{"config": {"go_version": %q, "db_last_modified": %q}}`, goVersion, modified)
}

func scanFinding(advisory, version, function string) string {
	const format = `{"finding": {"osv": %q, "trace": [{"module": "stdlib", "version": %q, "function": %s}]}}`
	return fmt.Sprintf(format, advisory, version, function)
}

// TestVulnerabilityScanVerdicts runs the check with a govulncheck that prints a given report.
func TestVulnerabilityScanVerdicts(t *testing.T) {
	testtier.Long(t)
	script, err := os.ReadFile("../../.ci/check-vulnerabilities")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	err = os.CopyFS(dir, fstest.MapFS{
		"check":                {Data: script},
		"govulncheck":          {Data: []byte("#!/bin/sh\necho \"${REPORT:?the scan has failed}\""), Mode: 0o755},
		"known-advisories.txt": {Data: []byte("# a reason\nGO-1 stdlib@v1.26.1\n")},
		"index/db.json":        {},
		"index/modules.json":   {},
	})
	if err != nil {
		t.Fatal(err)
	}
	current := scanConfig("go1.26.1", time.Hour)
	old := scanConfig("go1.26.1", 20*24*time.Hour)
	for name, tc := range map[string]struct {
		report       string
		fails, skips bool
	}{
		"nothing found":             {report: current},
		"known advisory":            {report: current + scanFinding("GO-1", "v1.26.1", `"Serve"`)},
		"never called":              {report: current + scanFinding("GO-2", "v1.26.1", "null")},
		"new advisory":              {report: current + scanFinding("GO-2", "v1.26.1", `"Serve"`), fails: true},
		"known for another version": {report: current + scanFinding("GO-1", "v1.26.2", `"Serve"`), fails: true},
		"old database":              {report: old, skips: true},
		"old database with a find":  {report: old + scanFinding("GO-2", "v1.26.1", `"Serve"`), fails: true, skips: true},
		"another Go":                {report: scanConfig("go1.26.12", time.Hour), fails: true},
		"failed scan":               {fails: true},
	} {
		check := exec.CommandContext(t.Context(), "bash", filepath.Join(dir, "check"), "go1.26.1", "ego", ".")
		check.Env = append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"), "VULNDB="+dir, "REPORT="+tc.report)
		out, err := check.CombinedOutput()
		if failed := err != nil; failed != tc.fails {
			t.Errorf("%s: failed = %t, want %t:\n%s", name, failed, tc.fails, out)
		}
		if skipped := strings.Contains(string(out), "SKIPPED"); skipped != tc.skips {
			t.Errorf("%s: skipped = %t, want %t:\n%s", name, skipped, tc.skips, out)
		}
	}
}
