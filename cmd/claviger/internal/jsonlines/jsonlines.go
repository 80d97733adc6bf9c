// Package jsonlines answers requests that come as JSON lines: on all cores, one line for each, in their order.
package jsonlines

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// Max bounds one line of input, in bytes.
const Max = 64 << 10

var errUnjudged = errors.New("lines could not be processed; their output lines have stage \"input\" and say why")

// Line is a line of input.
type Line struct {
	N       int       // from 1 on
	Raw     []byte    // until the judge returns
	Err     error     // why it cannot be read
	Arrived time.Time // what the sender did before it sent the line was done by then
}

// Judge gets a line and returns what answers it. It is called for one line after the other, and what it returns by many goroutines.
// The answer is encoded as JSON.
type Judge func(Line) func() (answer any, unjudged bool)

// Answer answers every line of a file; - is standard input. Before its end it stops only when it can neither read nor write, and at once when
// ctx ends. Lines that could not be judged make an error at the end.
func Answer(ctx context.Context, s *cli.Streams, name string, judge Judge) error {
	b := &batch{out: s.Out, name: name, judge: judge, in: s.In}
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return &cli.UsageError{Err: err}
		}
		defer f.Close()
		b.in = f
	}
	end := make(chan error, 1)
	go func() { end <- b.answer(ctx) }()
	select {
	case err := <-end:
		if err == nil || ctx.Err() == nil {
			return err
		}
	case <-ctx.Done(): // answer may wait for a terminal or a pipe, where nothing wakes it
	}
	return fmt.Errorf("stopped before the end of the batch: %w", context.Cause(ctx))
}

type batch struct {
	in    io.Reader
	out   io.Writer
	name  string
	judge Judge
}

// answered is an output line.
type answered struct {
	text     bytes.Buffer
	unjudged bool
	err      error
}

// answer writes what the workers answer. It ends soon after ctx, unless it waits for input or output.
func (b *batch) answer(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var failed error // of the input
	workers := runtime.GOMAXPROCS(0)
	queue := make(chan chan *answered, 4*workers) // in the order of the lines; bounds what is in memory
	go func() {
		defer close(queue)
		failed = b.ask(ctx, queue, workers)
	}()
	unjudged := 0
	for next := range queue {
		a := <-next
		if a.err != nil {
			return a.err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		if a.unjudged {
			unjudged++
		}
		if _, err := b.out.Write(a.text.Bytes()); err != nil {
			return err
		}
	}
	if failed == nil && unjudged > 0 {
		return fmt.Errorf("%d %w", unjudged, errUnjudged)
	}
	return failed
}

// arrivals notes when the last bytes of its reader arrived.
type arrivals struct {
	io.Reader
	last time.Time
}

func (a *arrivals) Read(b []byte) (int, error) {
	n, err := a.Reader.Read(b)
	a.last = time.Now()
	return n, err
}

// job is a line to answer.
type job struct {
	decide func() (any, bool)
	next   chan<- *answered
}

// ask reads the lines and has them judged by so many goroutines.
func (b *batch) ask(ctx context.Context, queue chan<- chan *answered, workers int) error {
	jobs := make(chan job)
	defer close(jobs)
	for range workers {
		go func() {
			for j := range jobs {
				j.next <- encode(j.decide())
			}
		}()
	}
	in := &arrivals{Reader: b.in}
	lines := bufio.NewReaderSize(in, Max)
	if err := skipMark(lines); err != nil {
		return fmt.Errorf("%s: %w", b.name, err)
	}
	for n := 1; ; n++ {
		raw, err := readLine(lines)
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil && !errors.Is(err, cli.ErrTooLarge):
			return fmt.Errorf("read %s: %w", b.name, err)
		case err == nil && len(bytes.TrimSpace(raw)) == 0:
			continue
		}
		decide := b.judge(Line{n, raw, err, in.last})
		next := make(chan *answered, 1)
		select {
		case queue <- next:
		case <-ctx.Done():
			return ctx.Err()
		}
		jobs <- job{decide, next} // a worker gets free: judging waits for files at most
	}
}

// encode is for the workers, because encoding takes a good part of the time.
func encode(answer any, unjudged bool) *answered {
	a := &answered{unjudged: unjudged}
	a.err = (&cli.Streams{Out: &a.text}).PrintJSON(answer)
	return a
}

var errWide = errors.New("the lines are UTF-16; save them as UTF-8")

// skipMark passes over a byte-order mark.
func skipMark(r *bufio.Reader) error {
	start, _ := r.Peek(3) // fewer where there are no more, or the next read fails too
	switch {
	case bytes.Equal(start, []byte("\ufeff")):
		_, err := r.Discard(len(start))
		return err
	case bytes.HasPrefix(start, []byte{0xff, 0xfe}), bytes.HasPrefix(start, []byte{0xfe, 0xff}), bytes.IndexByte(start, 0) >= 0:
		return &cli.UsageError{Err: errWide}
	}
	return nil
}

// readLine returns the next line without its end. A line over Max is consumed and reported as cli.ErrTooLarge.
func readLine(r *bufio.Reader) ([]byte, error) {
	raw, more, err := r.ReadLine()
	if err != nil || !more {
		return raw, err
	}
	for more && err == nil {
		_, more, err = r.ReadLine()
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return nil, fmt.Errorf("%w: a line has more than %d bytes", cli.ErrTooLarge, Max)
}
