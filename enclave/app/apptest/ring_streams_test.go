package apptest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/seal"
)

// This file adds the other ways to make ciphertext to a sequence. ringModel.judgeCiphertext has the one rule for all of them.

const (
	chunkSize      = 64 << 10
	largeBlobSize  = 8 * chunkSize
	maxOpenStreams = 4
	agentIdleLimit = 10 * time.Minute
	never          = 1000 * time.Hour
)

var errNoStableCode = errors.New("the agent has failed with 500")

// entrance makes new ciphertext in a single call.
type entrance struct {
	name, check string
	recovery    time.Duration // how long the cluster must have been healthy, for a call to have to succeed
	encrypt     func(context.Context) (version uint64, _ error)
}

// streamer begins sealing streams.
type streamer struct {
	name, check string
	recovery    time.Duration
	begin       func(ctx context.Context, dst io.Writer, additionalData []byte) (io.WriteCloser, error)
}

type sealingStream struct {
	*streamer
	writer       io.WriteCloser
	blob         bytes.Buffer
	version      uint64
	began, fedAt time.Time
}

type unsealingStream struct {
	reader io.Reader
	left   int
}

func (s *ringSequence) launchBuild(machine string) enclave.TEE {
	return mustGet(mustGet(s.site.world.Machine(machine))(s.t).Launch(imageOf(s.build)))(s.t)
}

// addEntrances adds the program's streams, and a Sealer of package seal that has its own cache.
func (s *ringSequence) addEntrances(keys *claviger.Keys) {
	s.largeBlob = mustGet(keys.Seal(s.t.Context(), make([]byte, largeBlobSize), nil))(s.t)
	cluster := mustGet(s.site.kds.Client(s.launchBuild("plain")))(s.t)
	s.t.Cleanup(func() { cluster.Close() })
	sealer := mustGet(seal.New(seal.Config{Keys: cluster, Constraints: []string{s.build.Policy}, Name: s.build.Name + "/seal"}))(s.t)
	s.entrances = append(s.entrances, &entrance{
		name: "package seal", check: checkedSealer, recovery: leaseTime,
		encrypt: func(ctx context.Context) (uint64, error) {
			blob, err := sealer.Seal(ctx, nil, nil)
			if err != nil {
				return 0, err
			}
			return s.versionOf(blob), nil
		},
	})
	s.streamers = append(s.streamers,
		&streamer{name: "the program", check: checkedStream, recovery: leaseTime, begin: keys.Writer},
		&streamer{name: "package seal", check: checkedSealer, recovery: leaseTime, begin: sealer.Writer})
}

func (s *ringSequence) encryptAnywhere() {
	s.encryptAt(s.entrances[s.otherRandom.IntN(len(s.entrances))])
}

func (s *ringSequence) encryptAt(e *entrance) {
	s.note("encrypt with %s", e.name)
	s.startEncrypting(e)()
}

// startEncrypting makes a call, and returns the function that judges it.
func (s *ringSequence) startEncrypting(e *entrance) (judge func()) {
	ctx, cancel := s.callContext()
	defer cancel()
	called := time.Now()
	version, err := e.encrypt(ctx)
	return func() {
		if err == nil {
			s.judgeCiphertext(e.name, called, version)
		} else {
			s.judgeRefusal(e.name, e.check, called, e.recovery, err)
		}
	}
}

func (s *ringSequence) beginStream() {
	st := &sealingStream{streamer: s.streamers[s.otherRandom.IntN(len(s.streamers))], began: time.Now(), fedAt: time.Now()}
	s.note("begin a stream of %s", st.name)
	ctx, cancel := s.callContext()
	defer cancel() // a stream outlives its context
	var err error
	st.writer, err = st.begin(ctx, &st.blob, nil)
	if errors.Is(err, seal.ErrRotated) { // the agent's stream takes two requests to show its header
		return
	}
	if err != nil {
		s.judgeRefusal("a stream of "+st.name, st.check, st.began, st.recovery, err)
		return
	}
	st.version = s.versionOf(st.blob.Bytes())
	s.judgeCiphertext("a stream of "+st.name, st.began, st.version)
	s.writers = append(s.writers, st)
}

func (s *ringSequence) continueAnyStream() {
	s.startPiece(s.writers[s.otherRandom.IntN(len(s.writers))], s.otherRandom.IntN(4) == 0)()
}

// startPiece sends a piece that has output, or ends the stream. It returns the function that judges the result.
func (s *ringSequence) startPiece(st *sealingStream, last bool) (judge func()) {
	called := time.Now()
	var err error
	if last {
		err = st.writer.Close()
	} else {
		_, err = st.writer.Write(make([]byte, 2*chunkSize))
	}
	return func() {
		s.note("a piece of version %d in %s, from %v ago (last: %t): %v", st.version, st.name, time.Since(called), last, err)
		s.judgePiece(st, called, err)
		st.fedAt = time.Now()
		if err != nil || last {
			s.writers = slices.DeleteFunc(s.writers, func(other *sealingStream) bool { return other == st })
		}
	}
}

func (s *ringSequence) judgePiece(st *sealingStream, called time.Time, err error) {
	what := "a stream of " + st.name
	switch {
	case err == nil:
		s.judgeCiphertext(what, called, st.version)
	case !errors.Is(err, seal.ErrRotated):
		s.judgeRefusal(what, st.check, called, st.recovery, err)
	case !s.heldFor(leaseTime, st.began, func(f facts) bool { return f.newest == st.version }):
		s.checked[st.check] = true
		s.checked[checkedRotatedStream] = true
	case st.check != checkedAgentStream || called.Sub(st.fedAt) < agentIdleLimit:
		s.fail("%s has ended without a rotation: %v", what, err)
	}
}

func (s *ringSequence) beginReading() {
	ctx, cancel := s.callContext()
	defer cancel()
	s.note("begin to unseal a stream")
	called := time.Now()
	reader, err := s.program.(*claviger.Keys).Reader(ctx, bytes.NewReader(s.largeBlob), nil)
	s.judgeUnseal(called, 1, err)
	if err == nil {
		s.reading = &unsealingStream{reader: reader, left: largeBlobSize}
	}
}

// readPiece expects of each piece what it expects of Unseal.
func (s *ringSequence) readPiece() {
	st := s.reading
	s.note("unseal a piece")
	called := time.Now()
	_, err := io.CopyN(io.Discard, st.reader, chunkSize)
	s.judgeUnseal(called, 1, err)
	s.checked[checkedReader] = true
	st.left -= chunkSize
	if err != nil || st.left == 0 {
		s.reading = nil
	}
}

// playOtherCalls follows each step. It often begins with the moment from which the rule applies to that step.
func (s *ringSequence) playOtherCalls() {
	if len(s.entrances) == 0 {
		return
	}
	if s.otherRandom.IntN(2) == 0 {
		s.wait(leaseTime)
	}
	calls := []struct {
		possible bool
		play     func()
	}{
		{true, s.encryptAnywhere},
		{len(s.writers) < maxOpenStreams, s.beginStream},
		{len(s.writers) > 0, s.continueAnyStream},
		{s.reading == nil, s.beginReading},
		{s.reading != nil, s.readPiece},
	}
	for _, i := range s.otherRandom.Perm(len(calls)) {
		if calls[i].possible && s.otherRandom.IntN(2) == 0 {
			calls[i].play()
		}
	}
}

// chooseDelayedCall returns a call that may run beside the sequence's other steps. The call returns the function that judges it.
func (s *ringSequence) chooseDelayedCall() func() (judge func()) {
	switch kind := s.otherRandom.IntN(3); {
	case kind == 0 && len(s.entrances) > 0:
		e := s.entrances[s.otherRandom.IntN(len(s.entrances))]
		return func() func() {
			judge := s.startEncrypting(e)
			return func() {
				judge()
				s.encryptAt(e)
			}
		}
	case kind == 1 && len(s.writers) > 0:
		st := s.writers[s.otherRandom.IntN(len(s.writers))]
		return func() func() {
			const last = true
			judge := s.startPiece(st, !last)
			return func() {
				judge()
				if slices.Contains(s.writers, st) {
					s.startPiece(st, last)()
				}
			}
		}
	}
	return func() func() {
		ctx, cancel := s.callContext()
		defer cancel()
		called := time.Now()
		blob, err := s.program.Seal(ctx, []byte("two chairs"), nil)
		return func() { s.judgeCallOfSeal(called, blob, err) }
	}
}
