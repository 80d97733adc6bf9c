package archivetest

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"iter"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// childEnv holds the argument of a test that runs again in a process of its own.
const childEnv = "CLAVIGER_ARCHIVETEST_CHILD"

// Child returns the argument that [Again] gave, in the process that it started.
func Child() (arg string, ok bool) { return os.LookupEnv(childEnv) }

// Again returns a command that runs the named test of this binary in a child process, where [Child] returns arg.
func Again(ctx context.Context, test, arg string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, os.Args[0], "-test.run=^"+test+"$", "-test.v", "-test.timeout=60s")
	cmd.Env = append(os.Environ(), childEnv+"="+arg)
	return cmd
}

// PrintRecords sends records from a child process to [ReadInChild].
func PrintRecords(records iter.Seq2[[]byte, error]) error {
	pipe := os.NewFile(3, "records")
	out := bufio.NewWriter(pipe)
	for r, err := range records {
		status, content := byte(0), r
		if err != nil {
			status, content = 1, []byte(err.Error())
		}
		out.Write(append(binary.BigEndian.AppendUint32([]byte{status}, uint32(len(content))), content...))
		if err := out.Flush(); err != nil { // at once: the next one may crash this process
			return err
		}
	}
	out.Write([]byte{2, 0, 0, 0, 0})
	if err := out.Flush(); err != nil {
		return err
	}
	return pipe.Close()
}

// ReadInChild reads records in a child process, because the reader may crash. It runs the named test with arg, and that test must
// call PrintRecords. If rss is not nil, it is raised to the child's peak memory use in bytes.
func ReadInChild(t testing.TB, test, arg string, rss *int64) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		cmd := Again(ctx, test, arg)
		var said bytes.Buffer
		cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = &said, &said, []*os.File{w}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		w.Close()
		done := readPrinted(bufio.NewReader(r), yield)
		if !done {
			r.Close()
		}
		exit := cmd.Wait()
		if rss != nil {
			*rss = max(*rss, maxRSS(cmd.ProcessState))
		}
		switch {
		case done:
		case ctx.Err() != nil:
			yield(nil, fmt.Errorf("the reader hangs"))
		default:
			yield(nil, fmt.Errorf("the reader crashed: %w, %s", exit, crashReason(said.String())))
		}
	}
}

// readPrinted yields the records that a child sends. done is false if the output ends early.
func readPrinted(r io.Reader, yield func([]byte, error) bool) (done bool) {
	for {
		var head [5]byte
		if _, err := io.ReadFull(r, head[:]); err != nil {
			return false
		}
		content := make([]byte, binary.BigEndian.Uint32(head[1:]))
		if _, err := io.ReadFull(r, content); err != nil {
			return false
		}
		switch head[0] {
		case 2:
			return true
		case 1:
			yield(nil, fmt.Errorf("%s", content))
			return true
		}
		if !yield(content, nil) {
			return true
		}
	}
}

// crashReason returns the line in which the Go runtime reports a crash.
func crashReason(output string) string {
	for line := range strings.Lines(output) {
		for _, sign := range []string{"unexpected fault address", "SIGSEGV", "SIGBUS", "panic:", "fatal error", "stack overflow", "out of memory"} {
			if strings.Contains(line, sign) {
				return strings.TrimSpace(line)
			}
		}
	}
	return "no reason given"
}
