// Package clonetest generates sequences in which two clones of a workload read and write one value in turn, while the host delays and
// drops their requests to the cluster. It checks two things:
//
//   - No read returns a value that was replaced before the read began.
//   - A clone that has the newest data fails only in an outage.
//
// Each package with a way to read stored data passes that way to [Run], in a test named TestNoAnswerFromAnOutdatedCopy.
package clonetest

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

var (
	firstSeed = flag.Uint64("clones.seed", 1, "the first seed of TestNoAnswerFromAnOutdatedCopy")
	seedCount = flag.Uint64("clones.seeds", 4, "the number of its sequences, for each entrance")
)

const stepsPerSequence = 16

// Process is a running clone. Read may be called concurrently with itself and with Write.
type Process struct {
	Write func(value string) error
	// Read returns the value if it has left the process in any way, and otherwise an error.
	Read func() (string, error)
	Stop func()
}

// Start starts a process on a machine, inside a synctest bubble. The machine with the Number 0 has no data yet.
type Start func(t *testing.T, m *Machine) Process

// Run plays the sequences for clones that keep their data in files.
func Run(t *testing.T, start Start) { playSeeds(t, start, func() persist.Table { return nil }) }

// RunOnTable plays the sequences for processes that share a database.
func RunOnTable(t *testing.T, start Start) {
	playSeeds(t, start, func() persist.Table { return new(persisttest.Table) })
}

func playSeeds(t *testing.T, start Start, newTable func() persist.Table) {
	for seed := *firstSeed; seed < *firstSeed+*seedCount && !t.Failed(); seed++ {
		synctest.Test(t, func(t *testing.T) {
			s := &sequence{t: t, start: start, random: rand.New(rand.NewPCG(seed, 0))}
			defer func() {
				if t.Failed() {
					t.Logf("repeat with -clones.seed=%d -clones.seeds=1; the steps were %q", seed, s.steps)
				}
			}()
			s.play(newTable())
		})
	}
}

type clone struct {
	*Machine
	Process
}

// sequence is the state of one seed.
type sequence struct {
	t      *testing.T
	start  Start
	random *rand.Rand
	steps  []string

	clones       [2]*clone
	machines     int
	writes       int
	acknowledged []string // the values of the successful writes, in order
}

func (s *sequence) play(table persist.Table) {
	first := &Machine{Files: persisttest.NewFiles(), Table: table, cluster: &cluster{registers: map[string]*persisttest.Register{}}}
	defer func() {
		for _, c := range s.clones {
			if c != nil {
				c.Stop()
			}
		}
	}()
	s.clones[0] = &clone{first, s.start(s.t, first)}
	s.write(s.clones[0])
	s.replaceClone()

	for range stepsPerSequence {
		synctest.Wait()
		i := s.random.IntN(2)
		c, other := s.clones[i], s.clones[1-i]
		switch s.random.IntN(8) {
		case 0, 1:
			s.replaceClone()
		case 2, 3:
			s.write(c)
			s.beginRead(other)()
		case 4:
			s.beginRead(c)()
		case 5, 6:
			s.interruptRead(c, other)
		case 7:
			s.readDuringWrite(c)
		}
	}
}

func (s *sequence) note(format string, args ...any) {
	s.steps = append(s.steps, fmt.Sprintf(format, args...))
}

// replaceClone stops one clone, and starts another on a copy of the newest disk.
func (s *sequence) replaceClone() {
	i := 0
	if s.clones[1] != nil {
		i = s.random.IntN(2)
	}
	synctest.Wait()
	if !s.clones[i].hasNewest() {
		i = 1 - i
	}
	source, replaced := s.clones[i], s.clones[1-i]
	s.machines++
	s.note("clone %d as %d", source.Number, s.machines)
	m := &Machine{Number: s.machines, Files: source.Files.Clone(), Table: source.Table, cluster: source.cluster, swapsSeen: source.swapsSeen}
	if replaced != nil {
		s.clones[1-i] = nil
		replaced.Stop()
	}
	s.clones[1-i] = &clone{m, s.start(s.t, m)}
}

func (s *sequence) write(c *clone) { s.beginWrite(c)() }

// beginWrite starts a write, and returns a function that waits for it and checks it.
func (s *sequence) beginWrite(c *clone) (finish func()) {
	s.writes++
	value := strconv.Itoa(s.writes)
	s.note("write %s at %d", value, c.Number)
	done := make(chan error, 1)
	go func() { done <- c.Write(value) }()
	synctest.Wait()
	return func() {
		err := <-done
		synctest.Wait()
		if err == nil {
			s.acknowledged = append(s.acknowledged, value)
		} else if c.hasNewest() {
			s.t.Errorf("clone %d has the newest data, but its write of %s fails: %v", c.Number, value, err)
		}
	}
}

// beginRead starts a read, and returns a function that waits for it and checks it.
func (s *sequence) beginRead(c *clone) (finish func()) {
	s.note("read at %d", c.Number)
	oldest := max(len(s.acknowledged)-1, 0)
	d := c.delay
	var value string
	done := make(chan error, 1)
	go func() {
		var err error
		value, err = c.Read()
		done <- err
	}()
	synctest.Wait()
	return func() {
		err := <-done
		synctest.Wait()
		inOutage := d != nil && d.err != nil
		if err != nil && !inOutage && c.hasNewest() {
			s.t.Errorf("clone %d has the newest data, but its read fails: %v", c.Number, err)
		}
		if current := s.acknowledged[oldest:]; err == nil && !slices.Contains(current, value) {
			s.t.Errorf("clone %d returns the outdated value %q, want one of %q", c.Number, value, current)
		}
	}
}

// interruptRead holds back the register reads of c, while the other clone may write. A read that begins after that write must not
// rely on the answer that an earlier one is waiting for. In the end, the held requests continue or fail.
func (s *sequence) interruptRead(c, other *clone) {
	d := &delay{answers: s.random.IntN(3) > 0, ended: make(chan struct{})}
	s.note("delay reads of %d (answers only: %v)", c.Number, d.answers)
	c.setDelay(d)
	finishFirst := s.beginRead(c)
	if s.random.IntN(3) > 0 {
		s.write(other)
	}
	finishSecond := s.beginRead(c)
	if s.random.IntN(2) == 0 {
		d.err = errOutage
	}
	s.note("end the delay with %v", d.err)
	c.setDelay(nil)
	close(d.ended)
	finishFirst()
	finishSecond()
}

// readDuringWrite reads while the register is about to change, or has just changed. The clone must not take its own commit for another's.
func (s *sequence) readDuringWrite(c *clone) {
	d := &delay{swaps: true, answers: s.random.IntN(2) == 0, ended: make(chan struct{})}
	s.note("delay swaps of %d (answers only: %v)", c.Number, d.answers)
	c.setDelay(d)
	finishWrite := s.beginWrite(c)
	finishRead := s.beginRead(c)
	c.setDelay(nil)
	close(d.ended)
	finishWrite()
	finishRead()
}
