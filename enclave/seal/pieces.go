package seal

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/claviger/claviger/internal/workload/blobkey"
)

// This file makes each piece of a stream pass the rule of a single call.

const (
	// pieceWait is the least time that a piece waits for the cluster. It outlasts the pause of a VM and an election.
	pieceWait = 29 * time.Second
	// maxUnchecked is how much of one Write is sealed after one check. A check for each chunk would need a round trip for each, if the
	// cluster's replies took longer than a second.
	maxUnchecked = 1 << 20
)

// pieceCheck asks whether a stream may go on. It is not safe for concurrent use.
type pieceCheck struct {
	ask func(context.Context) error
	// caller is the context with which the stream began. The stream may outlive it, so it only says when to stop waiting.
	caller context.Context

	// Most checks do not wait, so they share one context and its timer.
	wait  context.Context
	timer *time.Timer
}

// run repeats the question until it is answered, or until one has timed out after the end of the caller's context.
func (c *pieceCheck) run() error {
	for {
		c.startTimer()
		err := c.ask(c.wait)
		c.timer.Stop()
		if err == nil || c.wait.Err() == nil {
			return err
		}
		if c.caller.Err() != nil {
			return fmt.Errorf("%w: %w", blobkey.ErrStalled, err)
		}
	}
}

func (c *pieceCheck) startTimer() {
	if c.wait != nil && c.wait.Err() == nil {
		c.timer.Reset(pieceWait)
		return
	}
	wait, giveUp := context.WithCancelCause(context.WithoutCancel(c.caller))
	c.wait = wait
	c.timer = time.AfterFunc(pieceWait, func() { giveUp(context.DeadlineExceeded) })
}

// checkedOutput lets ciphertext out only after a check that began when its plaintext had arrived.
type checkedOutput struct {
	dst     io.Writer
	check   pieceCheck
	allowed int // bytes that the last check still covers
}

func (o *checkedOutput) Write(chunk []byte) (int, error) {
	if o.allowed <= 0 {
		if err := o.check.run(); err != nil {
			return 0, err
		}
		o.allowed = maxUnchecked
	}
	o.allowed -= len(chunk)
	return o.dst.Write(chunk)
}

// checkedWriter demands a new check for each call that has output. Close always has some. After an error, chunks fails for good.
type checkedWriter struct {
	chunks io.WriteCloser // writes to output
	output *checkedOutput
}

func (w checkedWriter) Write(p []byte) (int, error) {
	w.output.allowed = 0
	return w.chunks.Write(p)
}

func (w checkedWriter) Close() error {
	w.output.allowed = 0
	return w.chunks.Close()
}

// checkedInput lets ciphertext in only after a check. That follows the read, because the host can delay the input.
type checkedInput struct {
	src   io.Reader
	check pieceCheck
}

func (i *checkedInput) Read(p []byte) (int, error) {
	n, readErr := i.src.Read(p)
	if err := i.check.run(); err != nil {
		return 0, err
	}
	return n, readErr
}
