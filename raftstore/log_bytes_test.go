package raftstore

import (
	"bytes"
	"io"
	"testing"
	"testing/synctest"
	"time"
)

// forgetful is a machine that refuses everything, and an archive that keeps nothing in this process.
type forgetful struct{}

func (forgetful) Apply(uint64, []byte) any       { return nil }
func (forgetful) Snapshot() (io.WriterTo, error) { return bytes.NewReader([]byte("state")), nil }
func (forgetful) Restore(io.Reader) error        { return nil }
func (forgetful) Append([]byte) error            { return nil }
func (forgetful) Sync() error                    { return nil }
func (forgetful) Cut() error                     { return nil }
func (forgetful) Drop() error                    { return nil }
func (forgetful) Close() error                   { return nil }

func TestTheLogIsBoundedInBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const entries, size, most = 3072, 64 << 10, 128 << 20
		net := newTestNet()
		net.machines["a"], net.archives["a"] = forgetful{}, forgetful{}
		a := net.cluster(t, "a")[0]
		entry := make([]byte, size)
		for i := range entries {
			if _, _, err := a.Propose(t.Context(), entry); err != nil {
				t.Fatal(err)
			}
			if i%256 == 0 {
				time.Sleep(time.Minute) // of the test's own clock: raft looks several times
			}
		}
		time.Sleep(10 * time.Minute)
		if n, kept := a.logs.behind(0); kept > most {
			t.Errorf("ten minutes after the last entry, a state of 5 bytes has a log of %d entries and %d MiB in memory", n, kept>>20)
		}
	})
}
