package records

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/framing"
)

// A job is an asynchronous call or one run of a schedule. It stays in the store until it has finished. The transaction
// that commits the job's changes also replaces the job with its result, so both happen atomically and only once.
//
// The comments on the key prefixes say what follows the prefix and, after the arrow, what the value is.
const (
	PrefixJob    = "j/" // + due time + invocation id → the Job
	PrefixArgs   = "a/" // + invocation id → the job's arguments, in pieces
	PrefixResult = "d/" // + invocation id → the job's reply, in pieces that expire
	PrefixRan    = "t/" // + hash of a schedule → when it last ran, in Unix milliseconds

	// ResultsKept is how long the result of a job can be fetched.
	ResultsKept = 24 * time.Hour
	// MaxJobs is the number of waiting jobs at which a project accepts no more asynchronous calls.
	MaxJobs = 1000
	// ClockSkew is how far the clocks of hosts may differ without causing a schedule to run twice.
	ClockSkew = 5 * time.Minute
	// maxPostponement is longer than any delay by which a job is postponed. A job that is due even later was postponed
	// by a host whose clock was wrong.
	maxPostponement = 15 * time.Minute
)

// ErrTooManyJobs refuses a job beyond MaxJobs.
var ErrTooManyJobs = errors.New("functions: the project's queue of asynchronous calls is full")

// Job is the stored form of a job. It runs only if the code that its caller has pinned is still the deployed code.
type Job struct {
	Function  string          `cbor:"1,keyasint"`
	Code      wire.CodeHash   `cbor:"2,keyasint"`
	Accepted  int64           `cbor:"3,keyasint"`           // Unix milliseconds
	Promise   string          `cbor:"4,keyasint,omitempty"` // the data mode that the caller requires
	Trusted   []wire.CodeHash `cbor:"5,keyasint,omitempty"` // the code versions whose data the caller trusts
	Caller    string          `cbor:"6,keyasint,omitempty"`
	TellOwner bool            `cbor:"7,keyasint,omitempty"`  // the call is written to the owner's log
	Schedule  string          `cbor:"8,keyasint,omitempty"`  // set instead of Caller for a scheduled run
	Due       int64           `cbor:"9,keyasint,omitempty"`  // when the next attempt is due, in Unix milliseconds
	Host      []byte          `cbor:"10,keyasint,omitempty"` // the process that runs it
	Fetched   bool            `cbor:"11,keyasint,omitempty"` // an attempt may have sent requests to other servers
	Takeovers int             `cbor:"12,keyasint,omitempty"` // how often other processes have taken it over since an attempt last ended
	RunOf     []byte          `cbor:"13,keyasint,omitempty"` // the lastRunKey of its schedule

	ID   wire.Invocation `cbor:"-"`
	Args []byte          `cbor:"-"`
}

// Key returns the job's key in the store. Keys sort by the time at which their jobs are due.
func (j *Job) Key() []byte {
	due := max(0, j.Accepted, j.Due) // a job that was never postponed is due when it was accepted
	key := binary.BigEndian.AppendUint64([]byte(PrefixJob), uint64(due))
	return append(key, j.ID[:]...)
}

func (j *Job) argsPrefix() string            { return PrefixArgs + string(j.ID[:]) }
func resultPrefix(id wire.Invocation) string { return PrefixResult + string(id[:]) }

// Put adds the job and its arguments to the queue.
func (j *Job) Put(tx *persist.Tx) error {
	if err := Put(tx, j.Key(), j); err != nil {
		return err
	}
	return putPieces(tx, numberedKeys(j.argsPrefix()), j.Args)
}

// Accept is like Put, but enforces MaxJobs, and does nothing if the store already has the job or its result. That happens
// when a client sends the job again after a restart of the runtime.
func (j *Job) Accept(tx *persist.Tx) error {
	waits, count := Waiting(tx, j.ID)
	switch {
	case waits || Any(tx, resultPrefix(j.ID)):
		return nil
	case count >= MaxJobs:
		return ErrTooManyJobs
	}
	return j.Put(tx)
}

// Delete removes the job and its arguments from the store.
func (j *Job) Delete(tx *persist.Tx) error {
	return errors.Join(tx.Delete(j.Key()), DeleteAll(tx, j.argsPrefix()))
}

// Waiting reports in waits whether the job with the given id is in the queue. The result count is the length of the queue.
func Waiting(tx *persist.Tx, id wire.Invocation) (waits bool, count int) {
	for key := range tx.Keys([]byte(PrefixJob)) {
		waits = waits || bytes.HasSuffix(key, id[:])
		count++
	}
	return waits, count
}

// NextJob returns the first job in the queue that the predicate accepts, or nil. The job's ID and Args are not yet set
// when the predicate is called.
func NextJob(tx *persist.Tx, match func(*Job) bool) (*Job, error) {
	for key, raw := range tx.Prefix([]byte(PrefixJob)) {
		j, err := wire.DecodeOpen[Job](raw)
		if err != nil {
			return nil, err
		}
		if match(&j) {
			copy(j.ID[:], key[len(key)-wire.IDSize:]) // the key ends with the job's id
			j.Args, err = getPieces(tx, numberedKeys(j.argsPrefix()))
			return &j, err
		}
	}
	return nil, nil
}

// PutResult stores the reply of a job for the duration of ResultsKept.
func PutResult(tx *persist.Tx, id wire.Invocation, reply *wire.ReplyMessage, now time.Time) error {
	tx.Exceed(Reserve / 4) // a result may exceed the store's size limit by this much
	raw, err := wire.Codec.Marshal(reply)
	if err != nil {
		return err
	}
	for i, piece := range slices.Collect(slices.Chunk(raw, persist.MaxValue)) {
		key := numberedKeys(resultPrefix(id))(i)
		if err := Set(tx, key, piece, now.Add(ResultsKept)); err != nil {
			return err
		}
	}
	return nil
}

// Result returns the reply of a job that has ended, or nil.
func Result(tx *persist.Tx, id wire.Invocation) (*wire.ReplyMessage, error) {
	raw, err := getPieces(tx, numberedKeys(resultPrefix(id)))
	if err != nil || raw == nil {
		return nil, err
	}
	reply, err := wire.DecodeOpen[wire.ReplyMessage](raw)
	return &reply, err
}

// lastRunKey returns the key that holds the time of a schedule's last run. A modified schedule gets another key, and so
// counts as a new one.
func lastRunKey(s *wire.Schedule) []byte {
	hash := sha256.Sum256(framing.Fields("claviger/functions/schedule/v1", []byte(s.String()), []byte(s.Function), wire.ScheduleArgs(s)))
	return append([]byte(PrefixRan), hash[:16]...)
}

// ForgetOtherSchedules deletes the last-run times of all schedules except the current ones. If those times were kept,
// repeated deployments could make a full store grow.
func ForgetOtherSchedules(tx *persist.Tx, current []wire.Schedule) (err error) {
	keys := slices.Collect(tx.Keys([]byte(PrefixRan)))
	for i := range current {
		kept := lastRunKey(&current[i])
		keys = slices.DeleteFunc(keys, func(key []byte) bool { return bytes.Equal(key, kept) })
	}
	for _, key := range keys {
		err = errors.Join(err, tx.Delete(key))
	}
	return err
}

// Enqueue adds one job if a schedule is due, however many runs were missed, and returns the time at which the schedule is
// next due. It adds no job while the previous run is still in the queue. That bounds the growth of the store, so Enqueue may
// exceed the limit of a full store.
//
// A new schedule starts counting from now. So does a schedule whose last run lies in the future, because the clock must
// have been turned back. With several hosts, a last run up to ClockSkew in the future is still valid, because the clock
// of the host that recorded it may be ahead.
func Enqueue(tx *persist.Tx, s *wire.Schedule, code wire.CodeHash, now time.Time, host []byte, severalHosts bool) (next time.Time, err error) {
	tx.Exceed(AnyExcess)
	timetable, err := wire.Timetable(s)
	if err != nil {
		return next, err
	}
	key := lastRunKey(s)
	last, _, err := tx.Get(key)
	if err != nil {
		return next, err
	}

	if len(last) == timeSize { // the schedule is not new
		lastRun := time.UnixMilli(int64(binary.BigEndian.Uint64(last)))
		inFuture := lastRun.After(now)
		clockTurnedBack := inFuture && (!severalHosts || lastRun.Sub(now) > ClockSkew)
		next = timetable.Next(lastRun.UTC())
		if next.After(now) && !clockTurnedBack {
			return next, nil
		}

		// Look for a run of this schedule and code that is still in the queue. One that is due later than any postponement
		// could explain does not count.
		previousRun, err := NextJob(tx, func(j *Job) bool {
			return bytes.Equal(j.RunOf, key) && j.Code == code && j.Due < now.Add(maxPostponement).UnixMilli()
		})
		if err != nil {
			return next, err
		}
		if previousRun == nil && !inFuture {
			j := Job{
				Function: s.Function,
				Code:     code,
				Accepted: now.UnixMilli(),
				Schedule: s.String(),
				RunOf:    key,
				Host:     host,
				ID:       wire.NewInvocation(),
				Args:     wire.ScheduleArgs(s),
			}
			if err := j.Put(tx); err != nil {
				return next, err
			}
		}
	}
	return timetable.Next(now.UTC()), tx.Put(key, encodeTime(now))
}
