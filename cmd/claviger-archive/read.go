package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"os/exec"
	"strings"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/raftstore/archive/bolt"
	"github.com/claviger/claviger/raftstore/archive/file"
	"github.com/claviger/claviger/raftstore/archive/remote"
)

// Limits of the child processes that read databases. A damaged database can make its reader loop forever, or allocate
// gigabytes.
const (
	maxReaderMemory = 1 << 30          // bytes
	maxReaderIdle   = 30 * time.Second // longest wait for the next record
	maxReaders      = 8                // concurrent readers; without a limit, a client could start one for each connection
)

// printRecords writes each record of a database, prefixed by its length in 4 big-endian bytes. file.Frames reads that format.
func printRecords(w io.Writer, dir string) error {
	out := bufio.NewWriterSize(w, 1<<20)
	for record, err := range bolt.Records(dir) {
		if err != nil {
			return errors.Join(out.Flush(), err)
		}
		if len(record) == 0 || len(record) > remote.MaxRecord {
			return errors.Join(out.Flush(), remote.ErrRecordSize)
		}
		if err := framing.Write(out, record); err != nil {
			return err
		}
	}
	return out.Flush()
}

// recordsFromProcess runs a child process, and yields the records that it prints. It kills the child if no record arrives
// within maxIdle. A separate process is needed because bbolt maps its file into memory and follows the pointers in it. A
// damaged file can therefore crash the reader, which must not take down the server while other nodes write to it.
func recordsFromProcess(ctx context.Context, maxIdle time.Duration, program string, args ...string) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		cmd := exec.CommandContext(ctx, program, args...)
		var stderr prefixBuffer
		cmd.Stderr = &stderr
		stdout, err := startWithStdout(cmd)
		if err != nil {
			yield(nil, err)
			return
		}

		var timedOut atomic.Bool
		watchdog := time.AfterFunc(maxIdle, func() {
			timedOut.Store(true)
			cancel()
		})
		wantsMore := true
		for record, frameErr := range file.Frames(bufio.NewReaderSize(stdout, 1<<20)) {
			if frameErr != nil {
				err = frameErr
				break
			}
			watchdog.Stop() // the time that the consumer takes does not count
			wantsMore = yield(record, nil)
			if !wantsMore {
				break
			}
			watchdog.Reset(maxIdle)
		}
		watchdog.Stop()

		if !wantsMore || err != nil {
			cancel() // the child may be blocked writing further records
		}
		exitErr := cmd.Wait()
		if !wantsMore {
			return
		}
		if timedOut.Load() {
			err = fmt.Errorf("the database reader produced no record for %s", maxIdle)
		} else if (err == nil && exitErr != nil) || errors.Is(err, io.ErrUnexpectedEOF) { // it failed between records, or within one
			err = fmt.Errorf("the database reader exited: %w: %s", exitErr, stderr.firstLine())
		}
		if err != nil {
			yield(nil, err)
		}
	}
}

// startWithStdout starts cmd, and returns its standard output.
func startWithStdout(cmd *exec.Cmd) (io.Reader, error) {
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return stdout, cmd.Start()
}

// prefixBuffer keeps the first 1024 bytes that are written to it, and discards the rest.
type prefixBuffer struct{ b []byte }

func (buf *prefixBuffer) Write(p []byte) (int, error) {
	buf.b = append(buf.b, p[:min(len(p), 1024-len(buf.b))]...)
	return len(p), nil
}

// firstLine returns the first line that is not blank.
func (buf *prefixBuffer) firstLine() string {
	line, _, _ := bytes.Cut(bytes.TrimSpace(buf.b), []byte("\n"))
	return strings.ToValidUTF8(string(line), ".")
}
