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

// State says whether a machine meets a prerequisite for producing evidence.
type State string

// The states.
const (
	Met     State = "met"
	Missing State = "missing"
	Unknown State = "unknown" // it cannot be checked until the earlier prerequisites are met
)

// Check is the result of checking one prerequisite for producing evidence.
type Check struct {
	Name   string `json:"name"`  // machine-readable, such as "driver"
	Title  string `json:"title"` // human-readable
	State  State  `json:"state"`
	Remedy string `json:"remedy,omitempty"` // how to fix it, or where to look
	Reason string `json:"reason,omitempty"` // the system's error message
}

// MissingError explains why this process has no TEE.
type MissingError struct {
	Kind   string  // the kind of TEE that the machine most resembles, such as "tdx"
	Checks []Check // the prerequisites of that kind
	err    error
}

func (e *MissingError) Error() string { return e.err.Error() }

func (e *MissingError) Unwrap() error { return e.err }

// checksFor returns the state of each of k's needs, which are its prerequisites for evidence. err is the result of opening the TEE or
// of requesting a quote. If err does not name one of the needs, it is attributed to the need at defaultIndex.
func (k *kind) checksFor(err error, defaultIndex int) []Check {
	unmet := len(k.needs) // index of the first unmet need; past the end if all are met
	if err != nil {
		unmet = defaultIndex
	}
	fault, isFault := errors.AsType[*tsm.Fault](err)
	if isFault {
		if i := slices.IndexFunc(k.needs, func(n need) bool { return n.name == fault.Need }); i >= 0 {
			unmet = i
		}
	}

	out := make([]Check, len(k.needs))
	for i, n := range k.needs {
		out[i] = Check{Name: n.name, Title: n.title, State: Met}
		switch {
		case i > unmet:
			out[i].State = Unknown
		case i == unmet && isFault:
			out[i].State = Missing
			out[i].Remedy = fault.Remedy
			out[i].Reason = fault.Err.Error()
		case i == unmet:
			out[i].State = Missing
			out[i].Reason = err.Error()
		}
	}
	return out
}

// openTEE returns the first TEE in list that opens. If none does, it returns the MissingError of the kind with the most needs met.
func openTEE(list []kind, o *Options) (enclave.TEE, error) {
	var closest *MissingError
	var tried []string // titles of the kinds that failed to open
	mostMet := 0
	for _, kind := range list {
		if !kind.supported {
			continue
		}
		tee, err := kind.open(o)
		if err == nil {
			return tee, nil
		}
		const firstNeed = 0
		checks := kind.checksFor(err, firstNeed)
		met := slices.IndexFunc(checks, func(c Check) bool { return c.State == Missing }) // the index of the first missing need is the number of needs that are met
		if closest == nil || met > mostMet {
			closest = &MissingError{Kind: kind.name, Checks: checks, err: err}
			mostMet = met
		}
		tried = append(tried, kind.title)
	}

	if closest == nil {
		return nil, enclave.ErrUnsupported // this binary supports no kind of TEE
	}
	if mostMet == 0 && len(tried) > 1 {
		closest.err = fmt.Errorf("%w: no TEE was found (tried: %s)", enclave.ErrUnsupported, strings.Join(tried, ", "))
	}
	return nil, closest
}

// Report describes this machine's support for one kind of TEE.
type Report struct {
	Kind   string        `json:"kind"`  // machine-readable, such as "tdx"
	Title  string        `json:"title"` // human-readable
	Checks []Check       `json:"checks"`
	Quote  []byte        `json:"quote,omitempty"`   // a quote over the report data, if the TEE produced one
	Took   time.Duration `json:"took_ns,omitempty"` // how long the request for the quote took
}

// Ready reports whether the TEE produced a quote.
func (r *Report) Ready() bool { return r.Quote != nil }

// Look checks this machine's support for every kind of TEE. It requests a quote over reportData from each TEE that opens.
func Look(ctx context.Context, o Options, reportData [enclave.ReportDataSize]byte) []Report {
	o.SetDefaults()
	o.forLook = true
	var out []Report
	for _, kind := range kinds {
		if ego.Built && !kind.supported {
			continue // inside an SGX enclave, the host controls the files that the probes read
		}
		r := Report{Kind: kind.name, Title: kind.title}
		tee, err := kind.open(&o)
		if err != nil {
			const firstNeed = 0
			r.Checks = kind.checksFor(err, firstNeed)
		} else {
			begun := time.Now()
			r.Quote, err = tee.Quote(ctx, reportData)
			r.Took = time.Since(begun)
			lastNeed := len(kind.needs) - 1
			r.Checks = kind.checksFor(err, lastNeed)
		}
		out = append(out, r)
	}
	return out
}
