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

// A job is a call that nobody waits for. It stays in the store until it has ended. Its result takes its place in the transaction that has
// its changes, so both happen together and once.
const (
	PrefixJob    = "j/" // then when it is due, and the invocation
	PrefixArgs   = "a/" // then the invocation: the arguments, in pieces
	PrefixResult = "d/" // then the invocation: the reply, in pieces that expire
	PrefixRan    = "t/" // then the hash of a schedule → when it last ran, in Unix milliseconds

	// ResultsKept is how long a result can be asked for.
	ResultsKept = 24 * time.Hour
	// MaxJobs is how many accepted calls of a project may wait.
	MaxJobs = 1000
	// ClockSkew is how far the clocks of hosts may differ, without a schedule running twice.
	ClockSkew = 5 * time.Minute
	// longestPutOff is more than any job is put off. A job that is due later was put off by a wrong clock.
	longestPutOff = 15 * time.Minute
)

// ErrTooManyJobs refuses a job beyond MaxJobs.
var ErrTooManyJobs = errors.New("functions: the project's queue of asynchronous calls is full")

// Job runs only while the code is in force that its caller has pinned.
type Job struct {
	Function  string          `cbor:"1,keyasint"`
	Code      wire.CodeHash   `cbor:"2,keyasint"`
	Accepted  int64           `cbor:"3,keyasint"` // Unix milliseconds
	Promise   string          `cbor:"4,keyasint,omitempty"`
	Trusted   []wire.CodeHash `cbor:"5,keyasint,omitempty"`
	Caller    string          `cbor:"6,keyasint,omitempty"`
	TellOwner bool            `cbor:"7,keyasint,omitempty"`
	Schedule  string          `cbor:"8,keyasint,omitempty"`  // in place of a caller
	Due       int64           `cbor:"9,keyasint,omitempty"`  // of the next try
	Host      []byte          `cbor:"10,keyasint,omitempty"` // the process that runs it
	Fetched   bool            `cbor:"11,keyasint,omitempty"` // an attempt may have sent requests to other servers
	Takeovers int             `cbor:"12,keyasint,omitempty"` // by other processes, since an attempt has last ended
	RunOf     []byte          `cbor:"13,keyasint,omitempty"` // the key of its schedule

	ID   wire.Invocation `cbor:"-"`
	Args []byte          `cbor:"-"`
}

// Key is where the job is stored.
func (j *Job) Key() []byte {
	return append(binary.BigEndian.AppendUint64([]byte(PrefixJob), uint64(max(0, j.Accepted, j.Due))), j.ID[:]...)
}

func (j *Job) argsPrefix() string            { return PrefixArgs + string(j.ID[:]) }
func resultPrefix(id wire.Invocation) string { return PrefixResult + string(id[:]) }

// Put adds the job behind those that wait.
func (j *Job) Put(tx *persist.Tx) error {
	if err := Put(tx, j.Key(), j); err != nil {
		return err
	}
	return putPieces(tx, numbered(j.argsPrefix()), j.Args)
}

// Accept is Put, unless the store has the job or its result. A client sends a job again after a restart of the runtime.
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

// Delete forgets the job.
func (j *Job) Delete(tx *persist.Tx) error {
	return errors.Join(tx.Delete(j.Key()), DeleteAll(tx, j.argsPrefix()))
}

// Waiting reports whether a job waits, and counts all that do.
func Waiting(tx *persist.Tx, id wire.Invocation) (waits bool, count int) {
	for key := range tx.Keys([]byte(PrefixJob)) {
		waits, count = waits || bytes.HasSuffix(key, id[:]), count+1
	}
	return waits, count
}

// NextJob returns the first job that fits, or nil.
func NextJob(tx *persist.Tx, fits func(*Job) bool) (*Job, error) {
	for key, raw := range tx.Prefix([]byte(PrefixJob)) {
		j, err := wire.DecodeOpen[Job](raw)
		if err != nil {
			return nil, err
		}
		if fits(&j) {
			copy(j.ID[:], key[len(key)-wire.IDSize:])
			j.Args, err = getPieces(tx, numbered(j.argsPrefix()))
			return &j, err
		}
	}
	return nil, nil
}

// PutResult keeps a reply for ResultsKept.
func PutResult(tx *persist.Tx, id wire.Invocation, reply *wire.ReplyMessage, now time.Time) error {
	tx.Exceed(Reserve / 4)
	raw, err := wire.Codec.Marshal(reply)
	for i, piece := range slices.Collect(slices.Chunk(raw, persist.MaxValue)) {
		if err == nil {
			err = Set(tx, numbered(resultPrefix(id))(i), piece, now.Add(ResultsKept))
		}
	}
	return err
}

// Result returns the reply of a job that has ended, or nil.
func Result(tx *persist.Tx, id wire.Invocation) (*wire.ReplyMessage, error) {
	raw, err := getPieces(tx, numbered(resultPrefix(id)))
	if err != nil || raw == nil {
		return nil, err
	}
	reply, err := wire.DecodeOpen[wire.ReplyMessage](raw)
	return &reply, err
}

// ranKey names a schedule. A schedule that has changed is a new one.
func ranKey(s *wire.Schedule) []byte {
	hash := sha256.Sum256(framing.Fields("claviger/functions/schedule/v1", []byte(s.String()), []byte(s.Function), wire.ScheduleArgs(s)))
	return append([]byte(PrefixRan), hash[:16]...)
}

// ForgetOtherSchedules deletes the last runs of schedules that are no longer in force. So deployments cannot make a full store grow.
func ForgetOtherSchedules(tx *persist.Tx, inForce []wire.Schedule) (err error) {
	keys := slices.Collect(tx.Keys([]byte(PrefixRan)))
	for i := range inForce {
		kept := ranKey(&inForce[i])
		keys = slices.DeleteFunc(keys, func(key []byte) bool { return bytes.Equal(key, kept) })
	}
	for _, key := range keys {
		err = errors.Join(err, tx.Delete(key))
	}
	return err
}

// Enqueue adds one job if a schedule is due, however many were missed. It adds none while the run before waits, so a full store can take it.
// It returns when the schedule is due next.
//
// A new schedule begins to count now. So does one whose last run is in the future, because somebody has turned the clock back. With several
// hosts, the clock of the one before may be ahead by ClockSkew.
func Enqueue(tx *persist.Tx, s *wire.Schedule, code wire.CodeHash, now time.Time, host []byte, severalHosts bool) (next time.Time, err error) {
	tx.Exceed(AnyExcess)
	timetable, err := wire.Timetable(s)
	if err != nil {
		return next, err
	}
	key := ranKey(s)
	last, _, err := tx.Get(key)
	if err != nil {
		return next, err
	}
	if len(last) == instantSize {
		ran := time.UnixMilli(int64(binary.BigEndian.Uint64(last)))
		if next = timetable.Next(ran.UTC()); next.After(now) && (!ran.After(now) || (severalHosts && ran.Sub(now) <= ClockSkew)) {
			return next, nil
		}
		waiting, err := NextJob(tx, func(j *Job) bool {
			return bytes.Equal(j.RunOf, key) && j.Code == code && j.Due < now.Add(longestPutOff).UnixMilli()
		})
		if err != nil {
			return next, err
		}
		if waiting == nil && !ran.After(now) {
			j := Job{Function: s.Function, Code: code, Accepted: now.UnixMilli(), Schedule: s.String(), RunOf: key, Host: host, ID: wire.NewInvocation(), Args: wire.ScheduleArgs(s)}
			if err := j.Put(tx); err != nil {
				return next, err
			}
		}
	}
	return timetable.Next(now.UTC()), tx.Put(key, instant(now))
}
