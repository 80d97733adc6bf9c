package admin

import (
	"cmp"
	"context"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Session plans and approves changes for one command or request. It is not safe for concurrent use.
type Session struct {
	Expires  string   // the last valid day of new statements; see LastDay
	Journals []string // journals to write in addition to those of the keys

	BringBack bool // see gate.Request

	streams *cli.Streams // for the prompts of ssh-keygen, and for warnings about journal files
	reader  *Reader
	keys    []string
	dryRun  bool // see gate.Request

	backupStates map[api.ID][]byte // by their hash; sent with the statement that accepts them: see api.EncodeStates
}

// NewSession returns a session that signs with the given SSH key files. Without keys, it can only plan.
func NewSession(s *cli.Streams, cluster connect.Flags, keys ...string) *Session {
	return &Session{
		streams: s,
		reader:  &Reader{Streams: s, Cluster: cluster, Key: cmp.Or(keys...)},
		keys:    keys,

		backupStates: map[api.ID][]byte{},
	}
}

// Holders fetches the holders of a policy's keys. It signs the read request with the first key.
func (s *Session) Holders(ctx context.Context, which string) ([]api.PolicyHolder, error) {
	_, u, err := s.reader.LookUpUsage(ctx, which, nil)
	if err != nil {
		return nil, err
	}
	return u.Holders, nil
}

// defaultValidity is how long a statement stays valid without --expires.
const defaultValidity = 14 * 24 * time.Hour

// LastDay parses the value of --expires. If it is empty, the result is two weeks after now.
func LastDay(now time.Time, expires string) (time.Time, error) {
	if expires == "" {
		return now.Add(defaultValidity).UTC(), nil
	}
	day, err := time.Parse(time.DateOnly, expires)
	// day is midnight at the start of the day, so today is up to 24 hours in the past.
	if err != nil || day.Before(now.Add(-24*time.Hour)) || day.After(now.Add(govern.MaxOpen)) {
		return time.Time{}, cli.Usagef("--expires %q: use a date within the next %d days, such as 2027-01-15", expires, int(govern.MaxOpen.Hours()/24))
	}
	return day, nil
}

// following returns a new statement of the given kind that follows the latest statement in the policy's history.
func (s *Session) following(v *connect.View, kind govern.Kind, p *api.Policy) (*govern.Statement, error) {
	day, err := LastDay(v.Target.Now(), s.Expires)
	st := &govern.Statement{
		Claviger: govern.Label,
		Kind:     kind,
		Cluster:  p.ClusterID,
		Epoch:    p.Epoch,
		Policy:   p.ID,
		After:    p.Last,
		Expires:  day.Format(time.DateOnly),
	}
	return st, err
}

// ExpiresHelp is the help text of --expires.
const ExpiresHelp = "last `day` on which the statement is valid, such as 2027-01-15; default in two weeks"
