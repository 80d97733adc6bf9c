package manage

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/cmd/internal/manageapi"
)

func TestHangingDiskBlocksNoLogLine(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var written bytes.Buffer
		disk := make(chan struct{})
		l := startLogWriter(func(text []byte) error { <-disk; written.Write(text); return nil })
		fmt.Fprintln(l, "line")
		synctest.Wait()
		for range logQueueLength + 100 { // a Write or Close that waits for the disk is a deadlock here
			fmt.Fprintln(l, "line")
		}
		l.Close(nil)
		close(disk)
		<-l.done
		if text := written.String(); strings.Count(text, "line\n") != 1+logQueueLength || !strings.Contains(text, "100 log lines were dropped") {
			t.Errorf("want all queued lines, and a note about 100 dropped ones:\n%s", text)
		}
	})
}

func TestLogFilesAreBoundedAndOutliveTheProcess(t *testing.T) {
	t.Parallel()
	folder := manageapi.Folder(t.TempDir())
	for range 9 {
		failOnError(t, appendLog(folder, make([]byte, maxLogFile/2)))
	}
	for _, reason := range []string{"first", "second"} {
		l := OpenLogFiles(folder)
		l.Close(errors.New(reason))
		<-l.done
	}
	files, err := listLogs(folder)
	if err != nil || len(files) != 2 || files[0].Size != maxLogFile {
		t.Fatalf("listLogs = %v, %v; want two files, of which the first is full", files, err)
	}
	if raw, _ := folder.Read("log/00000005.log"); !regexp.MustCompile(`reason=first\n.*reason=second\n$`).Match(raw) {
		t.Errorf("the last log file has %q, want the exit reasons of both processes", bytes.TrimLeft(raw, "\x00"))
	}
}
