package fnd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// runtimeFile lies in the data directory of a host whose projects were handed to a policy. It takes the place of Config.Runtime where that is
// empty: the next build, and other machines that get the directory, go on under the policy. It is the machine's host that writes either.
const runtimeFile = "runtime"

// bound says what the keys of the projects are bound to.
type bound struct {
	build   string // constraint of the running code; empty if the machine cannot tell
	runtime string // what callers pin
	heir    string // the policy that operators have named for the build; may be empty
}

// hands reports whether the build's own projects have to go to the runtime.
func (b *bound) hands() bool { return b.heir != "" && b.heir == b.runtime }

// learnHeir asks the cluster whether operators have named a policy for the build's own projects.
func (s *Service) learnHeir(ctx context.Context, waiting func(error)) error {
	if s.bound.build == "" {
		return nil
	}
	r, err := s.client.Register(s.bound.build, functions.HeirRegister)
	if err != nil {
		return err
	}
	s.bound.heir, err = awaitHeir(ctx, r, waiting, s.log)
	return err
}

// awaitHeir waits for an answer, because the answer decides which keys the projects get. A refusal does not stop the host: a policy may
// accept a machine that the build's constraint refuses, and nodes of earlier releases have no registers.
func awaitHeir(ctx context.Context, r persist.Register, waiting func(error), log *slog.Logger) (string, error) {
	heir, err := await(ctx, waiting, func(ctx context.Context) (string, error) { return stores.Heir(ctx, r) })
	switch {
	case err == nil, tooEarly(err):
		return heir, nil
	case !isRefusedRegister(err):
		return "", fmt.Errorf("asking the cluster whether this build's projects were handed over to a policy: %w", err)
	}
	log.Warn("could not learn from the cluster whether this build's projects were handed over to a policy; they are unchanged until the next start", "error", err)
	return "", nil
}

// isRefusedRegister reports whether the cluster has answered that this machine cannot use a register.
func isRefusedRegister(err error) bool {
	refusals := []error{
		persist.ErrUnconfirmed, persist.ErrRemoved,
		&api.Problem{Code: api.CodePolicyDenied}, &api.Problem{Code: api.CodeEvidenceRefused}, &api.Problem{Code: api.CodeBadRequest},
	}
	return slices.ContainsFunc(refusals, func(refusal error) bool { return errors.Is(err, refusal) })
}

// admission explains a refusal of the policy.
func (b *bound) admission(err error) error {
	if b.build == "" {
		return err
	}
	return stores.Admission(err, b.runtime, func() (string, error) { return b.build, nil }, "KEY")
}

// handOver moves the build's own projects to the policy.
func (s *Service) handOver(ctx context.Context, p *Params) error {
	if p.Moving != nil {
		p.Moving(true)
		defer p.Moving(false)
	}
	b, unsafe := s.bound, p.NoFreshnessUnsafe
	h := &functions.Handover{Files: persist.Dir(p.Data), From: s.binding(b.build, unsafe), To: s.binding(b.runtime, unsafe), Logger: s.log}
	if !unsafe {
		h.Copied = s.registersOf(b.build, "functions/copied/")
	}
	if s.table != nil {
		h.Table = s.table
	}
	moved, left, err := h.Run(ctx)
	if err != nil {
		return fmt.Errorf("handing the projects to the policy: %w", err)
	}
	if err := remember(p.Data, b.runtime); err != nil {
		return err
	}
	if moved > 0 {
		s.log.Info("the projects belong to the policy now. Owners and callers must pin it: set runtime in project.yaml, and deploy again",
			"policy", b.runtime, "moved", moved)
	}
	if left > 0 {
		s.log.Error("some projects are still bound to this build: see the errors above, and restart this build before you replace it", "left", left)
	}
	return nil
}

func (s *Service) binding(constraint string, unsafe bool) functions.Binding {
	b := functions.Binding{Runtime: constraint, Keys: workloadkeys.New(s.client, constraint)}
	if !unsafe {
		b.Registers = s.registersOf(constraint, "functions/store/")
	}
	return b
}

func (s *Service) registersOf(constraint, prefix string) func(functions.ProjectID) persist.Register {
	return func(id functions.ProjectID) persist.Register {
		r, err := s.client.Register(constraint, prefix+id.String())
		if err != nil {
			return noRegister{err}
		}
		return r
	}
}

// remembered returns the policy that the projects in a directory were handed to, or nothing.
func remembered(data string) (string, error) {
	name := filepath.Join(data, runtimeFile)
	f, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	defer f.Close()
	raw, err := io.ReadAll(io.LimitReader(f, functions.MaxRuntime+1))
	if err != nil {
		return "", err
	}
	constraint, err := runtimeOf(string(raw))
	if err == nil && constraint == "" {
		err = fmt.Errorf("%w: it is empty", daemon.ErrConfig)
	}
	if err != nil {
		return "", cli.Usagef("%s does not say what the projects are bound to: %w; write the runtime into the configuration, and delete the file", name, err)
	}
	return constraint, nil
}

func remember(data, constraint string) error {
	if was, err := remembered(data); err == nil && was == constraint {
		return nil
	}
	return durable.Replace(filepath.Join(data, runtimeFile), []byte(constraint+"\n"), 0o600)
}

// advise says what operators do for the next build, if this one is the only one that can open the projects.
func (b *bound) advise(log *slog.Logger) {
	switch {
	case b.runtime == b.build:
		stores.WarnWithoutPolicy(log, b.build, functions.HeirRegister, "functions", "stop all function hosts of these projects, then start one of them")
	case b.heir != "" && b.heir != b.runtime:
		log.Warn("the operators handed this build's projects to a policy other than the configured runtime, so these projects stay closed",
			"runtime", b.runtime, "policy", b.heir)
	}
}
