package platform

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/ego"
	"github.com/claviger/claviger/internal/tsm"
)

// State says whether a machine has something that evidence takes.
type State string

// The states.
const (
	Met     State = "met"
	Missing State = "missing"
	Unknown State = "unknown" // it can be found out when what comes before it is met
)

// Check is one thing that evidence takes.
type Check struct {
	Name   string `json:"name"`  // for programs, such as driver
	Title  string `json:"title"` // for people
	State  State  `json:"state"`
	Remedy string `json:"remedy,omitempty"` // the step that mends it, or where to look
	Reason string `json:"reason,omitempty"` // what the system says
}

// MissingError says why this process has no TEE.
type MissingError struct {
	Kind   string  // that the machine looks like, such as tdx
	Checks []Check // of that kind
	err    error
}

func (e *MissingError) Error() string { return e.err.Error() }

func (e *MissingError) Unwrap() error { return e.err }

// checks says what an error means for the needs of a kind. One that names none is about the need at otherwise.
func (k *kind) checks(err error, otherwise int) []Check {
	failed := len(k.needs)
	fault, named := errors.AsType[*tsm.Fault](err)
	if err != nil {
		failed = otherwise
	}
	if i := slices.IndexFunc(k.needs, func(n need) bool { return named && n.name == fault.Need }); i >= 0 {
		failed = i
	}
	out := make([]Check, len(k.needs))
	for i, n := range k.needs {
		out[i] = Check{Name: n.name, Title: n.title, State: Met}
		switch {
		case i > failed:
			out[i].State = Unknown
		case i == failed && named:
			out[i].State, out[i].Remedy, out[i].Reason = Missing, fault.Remedy, fault.Err.Error()
		case i == failed:
			out[i].State, out[i].Reason = Missing, err.Error()
		}
	}
	return out
}

// openTEE returns the TEE of this process, or the MissingError of the kind that the machine looks most like.
func openTEE(list []kind, o *Options) (enclave.TEE, error) {
	var closest *MissingError
	var unlike []string // kinds that this machine is not
	met := 0
	for _, kind := range list {
		if !kind.built {
			continue
		}
		tee, err := kind.open(o)
		if err == nil {
			return tee, nil
		}
		checks := kind.checks(err, 0)
		n := slices.IndexFunc(checks, func(c Check) bool { return c.State == Missing })
		if closest == nil || n > met {
			closest, met = &MissingError{kind.name, checks, err}, n
		}
		unlike = append(unlike, kind.title)
	}
	if closest == nil {
		return nil, enclave.ErrUnsupported // this program was built for no kind of TEE
	}
	if met == 0 && len(unlike) > 1 {
		closest.err = fmt.Errorf("%w: no TEE was found (tried: %s)", enclave.ErrUnsupported, strings.Join(unlike, ", "))
	}
	return nil, closest
}

// Report is what this machine offers of one kind of TEE.
type Report struct {
	Kind   string        `json:"kind"`  // such as tdx
	Title  string        `json:"title"` // for people
	Checks []Check       `json:"checks"`
	Quote  []byte        `json:"quote,omitempty"`   // over the report data, if one came
	Took   time.Duration `json:"took_ns,omitempty"` // the quote
}

// Ready reports whether evidence comes.
func (r *Report) Ready() bool { return r.Quote != nil }

// Look finds out what this machine offers of every kind, and tries a quote over reportData where there is a TEE.
func Look(ctx context.Context, o Options, reportData [enclave.ReportDataSize]byte) []Report {
	o.SetDefaults()
	o.looking = true
	var out []Report
	for _, kind := range kinds {
		if ego.Built && !kind.built {
			continue // the files that would tell are the host's
		}
		r := Report{Kind: kind.name, Title: kind.title}
		tee, err := kind.open(&o)
		if err != nil {
			r.Checks = kind.checks(err, 0)
		} else {
			begun := time.Now()
			r.Quote, err = tee.Quote(ctx, reportData)
			r.Took = time.Since(begun)
			r.Checks = kind.checks(err, len(kind.needs)-1)
		}
		out = append(out, r)
	}
	return out
}
