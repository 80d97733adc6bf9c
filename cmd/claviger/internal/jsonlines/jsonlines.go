// Package jsonlines processes requests that arrive as JSON lines. It works on all cores, and writes one output line for each
// request, in the order of the input.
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
	"github.com/claviger/claviger/internal/textfile"
)

// Max is the maximum size of an input line, in bytes.
const Max = 64 << 10

var errUnprocessed = errors.New("lines could not be processed; their output lines have stage \"input\" and say why")

// Line is a line of input.
type Line struct {
	N       int       // the line number, starting at 1
	Raw     []byte    // valid only until the Judge returns
	Err     error     // set if the line could not be read, because it is too long or no text
	Arrived time.Time // when the line was read; anything that the sender did before sending it had happened by then
}

// A Judge receives a line and returns a function that computes its answer. Calls of the Judge are sequential, but the
// returned functions run concurrently. The answer is encoded as JSON. unjudged is true if the line could not be
// processed.
type Judge func(Line) func() (answer any, unjudged bool)

// Answer writes an answer for every non-blank line of the named file, or of standard input if name is "-". It stops early only
// if reading or writing fails, or if ctx ends, in which case it returns at once. If any line could not be processed, it
// returns an error after answering all lines.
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
	go func() { end <- b.writeAnswers(ctx) }()
	select {
	case err := <-end:
		// An error after ctx has ended is reported as an interruption, below.
		if err == nil || ctx.Err() == nil {
			return err
		}
	case <-ctx.Done():
		// Do not wait for writeAnswers. It may be blocked on a terminal or a pipe, which nothing can interrupt.
	}
	return fmt.Errorf("stopped before the end of the batch: %w", context.Cause(ctx))
}

type batch struct {
	in    io.Reader
	out   io.Writer
	name  string
	judge Judge
}

// outputLine is an encoded answer.
type outputLine struct {
	text     bytes.Buffer
	unjudged bool
	err      error
}

// writeAnswers starts the workers, and writes their answers in the order of the input. It returns soon after ctx ends, unless
// it is blocked on input or output.
func (b *batch) writeAnswers(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	workers := runtime.GOMAXPROCS(0)
	// The queue holds one result channel for each line, in input order. Its capacity limits the answers held in memory.
	queue := make(chan chan *outputLine, 4*workers)
	var inputErr error // may be read once the queue is closed
	go func() {
		defer close(queue)
		inputErr = b.dispatchLines(ctx, queue, workers)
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
	if inputErr != nil {
		return inputErr
	}
	if unjudged > 0 {
		return fmt.Errorf("%d %w", unjudged, errUnprocessed)
	}
	return nil
}

// timestampingReader records the time of the last read from its Reader.
type timestampingReader struct {
	io.Reader
	last time.Time
}

func (r *timestampingReader) Read(b []byte) (int, error) {
	n, err := r.Reader.Read(b)
	r.last = time.Now()
	return n, err
}

// job is the work for one input line.
type job struct {
	process func() (any, bool)
	result  chan<- *outputLine
}

// dispatchLines reads the input, and hands each line to one of the given number of worker goroutines. For each line, it sends
// to queue the channel on which the answer will arrive.
func (b *batch) dispatchLines(ctx context.Context, queue chan<- chan *outputLine, workers int) error {
	jobs := make(chan job)
	defer close(jobs)
	for range workers {
		go func() {
			for j := range jobs {
				j.result <- encodeAnswer(j.process())
			}
		}()
	}

	in := &timestampingReader{Reader: b.in}
	lines := bufio.NewReaderSize(textfile.NewReader(bufio.NewReaderSize(in, Max)), Max)
	for n := 1; ; n++ {
		raw, err := readLine(lines)
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil && !errors.Is(err, cli.ErrTooLarge):
			return fmt.Errorf("read %s: %w", b.name, err)
		case err == nil && len(bytes.TrimSpace(raw)) == 0:
			continue
		case err == nil:
			err = textfile.CheckNoZeros(raw)
		}
		process := b.judge(Line{N: n, Raw: raw, Err: err, Arrived: in.last})
		result := make(chan *outputLine, 1)
		select {
		case queue <- result:
		case <-ctx.Done():
			return ctx.Err()
		}
		// This send needs no cancellation: a worker blocks at most on reading files, so one will become free.
		jobs <- job{process: process, result: result}
	}
}

// encodeAnswer encodes an answer as a JSON line. The workers call it, because encoding is a large part of the total time.
func encodeAnswer(answer any, unjudged bool) *outputLine {
	line := &outputLine{unjudged: unjudged}
	line.err = (&cli.Streams{Out: &line.text}).PrintJSON(answer)
	return line
}

// readLine returns the next line without its line ending. A line longer than Max is consumed and reported as cli.ErrTooLarge.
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
