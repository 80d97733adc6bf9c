//go:build unix

package signingtest

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// workload is a running build that asks for whatever it can get, as a revoked one would.
type workload struct {
	enclave *sim.Enclave
	client  *client.Client
}

// prepareFirmware gives the machine of each name in firmwareNames that firmware.
func (w *world) prepareFirmware() {
	for updates, machine := range firmwareNames {
		for current := 0; current < updates; {
			current = int(must(w.hardware.UpdateVMFirmware(machine)))
		}
	}
}

func (w *world) startWorkload(name string) *workload {
	if running := w.workloads[name]; running != nil {
		return running
	}
	machine := firmwareNames[imageOf(name).Firmware]
	started := &workload{enclave: must(must(w.hardware.Machine(machine)).Launch(imageOf(name)))}
	attest := func(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
		quote, err := started.enclave.Quote(ctx, reportData)
		return ratls.Evidence{Quote: quote}, err
	}
	started.client = must(client.Open("lab/cluster.json", client.Config{Root: w.hardware.Root(), Attest: attest}))
	w.workloads[name] = started
	return started
}

// workloadNames returns each build that a statement of the policy has ever named.
func (m *model) workloadNames() (names []string) {
	for _, st := range m.statements {
		for _, e := range st.result.Allow {
			name := e.buildName()
			if name == vendor {
				name = fmt.Sprint(vendor, "@", e.SGX.MinSVN)
			}
			if name != guestImage && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// runWorkloads lets each build ask for everything, unless the cluster's state is the one that has answered last time.
func (w *world) runWorkloads() {
	m := w.model
	if !m.hasPolicy() {
		return
	}
	w.observeStanding()
	state := fmt.Sprint(m.epoch, m.standing, lastOf(m.history).hash, m.secret, len(m.workloadNames()))
	if w.lastAsked[m] == state {
		return
	}
	w.lastAsked[m] = state
	m.truth.counter = max(m.truth.counter, m.counter)
	for _, name := range m.workloadNames() {
		for _, a := range w.askForEverything(name) {
			w.report(m.judgeAccess(a)...)
			w.noteEvent("a released "+a.what, true)
			w.noteEvent("a key before the confirmation", a.what == "key" && m.standing != confirmed)
		}
	}
}

func (w *world) askForEverything(name string) (obtained []access) {
	running := w.startWorkload(name)
	constraint := w.model.constraint()
	ask := func(what string, request func(context.Context) (number int, err error)) {
		if number, ok := w.askOnce(request); ok {
			obtained = append(obtained, access{workload: name, what: what, number: number})
		}
	}
	for version := 1; version <= min(w.model.truth.counter, highestNumber); version++ {
		ask("key", func(ctx context.Context) (int, error) {
			request := api.KeyRequest{Constraint: constraint, Name: "db", Purpose: "aes-256", Version: api.Version{Counter: uint64(version)}, Newest: true}
			_, _, err := running.client.Key(ctx, request)
			return version, err
		})
	}
	ask("register", func(ctx context.Context) (int, error) {
		_, _, err := must(running.client.Register(constraint, "db")).Read(ctx)
		if errors.Is(err, persist.ErrUnconfirmed) { // the build could now present a receipt
			return 0, nil
		}
		return 0, err
	})
	ask("secret", func(ctx context.Context) (int, error) {
		secret, err := running.client.Secret(ctx, constraint, secretName)
		if err != nil {
			return 0, err
		}
		return strings.Count(string(secret.Value), "x"), nil
	})
	ask("certificate", func(ctx context.Context) (int, error) {
		_, err := running.client.Certificate(ctx, constraint, &must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)).PublicKey)
		return 0, err
	})
	ask("token", func(ctx context.Context) (int, error) {
		quote := must(running.enclave.Quote(ctx, [64]byte{}))
		verdict, err := running.client.Attest(ctx, api.AttestRequest{Quote: quote, Constraint: constraint})
		if err == nil && !verdict.OK {
			err = api.NewProblem(verdict.Code, verdict.Error)
		}
		return 0, err
	})
	return obtained
}

// askOnce does not wait for a closed policy, as a client would. Any answer must come from the cluster.
func (w *world) askOnce(request func(context.Context) (int, error)) (number int, ok bool) {
	ctx, stop := context.WithTimeout(w.ctx, time.Minute)
	defer stop()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	number, err := request(exchange.WithFailureObserver(ctx, func(err error) {
		if errors.Is(err, &api.Problem{Code: "policy_closed"}) {
			w.noteEvent("a closed policy", true)
			cancel(err)
		}
	}))
	if _, isAnswer := errors.AsType[*api.Problem](err); !isAnswer {
		check(err)
	}
	w.isWithheld = w.isWithheld || errors.Is(err, &api.Problem{Code: "policy_closed"}) || errors.Is(err, &api.Problem{Code: api.CodeUnconfirmed})
	return number, err == nil
}
