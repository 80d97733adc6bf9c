package apptest

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"testing"
	"time"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/internal/sealing/pinned"
)

func TestOpenPreparesEveryVersionThatBlobsUse(t *testing.T) {
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		s := newRingSequence(t, network, 1)
		rotateAndSeal := func() {
			s.policy.Rotate()
			time.Sleep(revocationDelay)
			s.blobs = append(s.blobs, mustGet(s.program.Seal(t.Context(), nil, nil))(t))
		}
		s.takeSnapshot() // so that version 2 has another root
		rotateAndSeal()
		rotateAndSeal()
		started := mustGet(s.workloadMachine("other").Keys(s.build))(t)
		rotateAndSeal() // after the start

		network.setOutage(refusingOutage)
		for _, blob := range s.blobs {
			ctx, cancel := s.callContext()
			if _, err := started.Unseal(ctx, blob, nil); err != nil {
				t.Errorf("version %d does not open in the outage: %v", s.versionOf(blob), err)
			}
			cancel()
		}
	})
}

// openWithSealOffline returns keys whose pin lets them seal for ten minutes of an outage.
func (s *ringSequence) openWithSealOffline() *claviger.Keys {
	m := s.workloadMachine("other")
	pin := bytes.Replace(mustGet(pinOf(m.withDefaults(s.build)))(s.t), []byte("{"), []byte(`{"seal_offline": "10m",`), 1)
	keys := mustGet(pinned.Open(s.t.Context(), pinned.Config{Pin: pin, Name: s.build.Name, Getenv: m.Getenv, Log: slog.New(slog.DiscardHandler)}))(s.t)
	s.t.Cleanup(func() { keys.Close() })
	return (*claviger.Keys)(keys)
}

func (s *ringSequence) trySeal(keys *claviger.Keys) (version uint64, took time.Duration, err error) {
	ctx, cancel := s.callContext()
	defer cancel()
	called := time.Now()
	blob, err := keys.Seal(ctx, nil, nil)
	if err != nil {
		return 0, 0, err
	}
	return s.versionOf(blob), time.Since(called), nil
}

func TestPinLetsAProgramSealThroughAnOutage(t *testing.T) {
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		s := newRingSequence(t, network, 1)
		keys := s.openWithSealOffline()
		s.policy.Rotate()
		time.Sleep(leaseTime)
		if version, _, err := s.trySeal(keys); version != 2 {
			t.Errorf("a second after a rotation: got version %d and %v, want version 2", version, err)
		}

		network.setOutage(silentOutage)
		for _, c := range []struct{ wait, longest time.Duration }{{leaseTime, 2 * time.Second}, {9 * time.Minute, 0}} {
			time.Sleep(c.wait)
			if _, took, err := s.trySeal(keys); err != nil || took > c.longest || keys.Ready() != nil {
				t.Errorf("after %v: Seal has taken %v with the error %v, and Ready says %v", c.wait, took, err, keys.Ready())
			}
		}
		time.Sleep(time.Minute)
		if _, _, err := s.trySeal(keys); !errors.Is(err, claviger.ErrUnavailable) || keys.Ready() == nil {
			t.Errorf("after the limit: got %v, and Ready says %v; want ErrUnavailable", err, keys.Ready())
		}
	})
}

func TestSealingOfflineEndsWithWhatTheProgramKnows(t *testing.T) {
	for name, change := range map[string]func(*ringSequence){
		"a revocation": func(s *ringSequence) { s.policy.Allow() },
		"a restore":    func(s *ringSequence) { s.restoreSnapshot() },
	} {
		inFakeTime(t, func(t *testing.T, network *hostNetwork) {
			s := newRingSequence(t, network, 1)
			s.takeSnapshot()
			keys := s.openWithSealOffline()
			change(s)
			time.Sleep(settlingTime)
			network.setOutage(silentOutage)
			time.Sleep(settlingTime)
			if _, _, err := s.trySeal(keys); err == nil {
				t.Errorf("the program seals in an outage after %s", name)
			}
		})
	}
}

func TestStreamsFailWithTheErrorsOfSingleCalls(t *testing.T) {
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		s := newRingSequence(t, network, 1)
		keys := s.program.(*claviger.Keys)
		ctx, cancel := s.callContext()
		stalled := mustGet(keys.Writer(ctx, io.Discard, nil))(t)
		rotated := mustGet(keys.Writer(ctx, io.Discard, nil))(t)
		revoked := mustGet(keys.Reader(ctx, bytes.NewReader(s.blobs[0]), nil))(t)
		cancel()

		network.setOutage(silentOutage)
		time.Sleep(leaseTime)
		if err := stalled.Close(); !errors.Is(err, claviger.ErrUnavailable) {
			t.Errorf("Close in an outage = %v, want ErrUnavailable", err)
		}
		network.setOutage(noOutage)
		s.policy.Rotate()
		time.Sleep(leaseTime)
		if err := rotated.Close(); !errors.Is(err, claviger.ErrRotated) {
			t.Errorf("Close after a rotation = %v, want ErrRotated", err)
		}
		s.policy.Allow()
		time.Sleep(revocationDelay)
		if _, err := io.ReadAll(revoked); !errors.Is(err, claviger.ErrDenied) {
			t.Errorf("Read after a revocation = %v, want ErrDenied", err)
		}
	})
}
