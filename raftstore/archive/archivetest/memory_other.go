//go:build !unix

package archivetest

import (
	"os"
	"testing"
)

// maxRSS is not known here.
func maxRSS(*os.ProcessState) int64 { return 0 }

func checkMapping(t *testing.T, _ *os.File) { t.Skip("SKIPPED: this system has no mmap") }
