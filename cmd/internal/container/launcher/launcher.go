//go:build linux

package launcher

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/pause"
)

// runDir has a directory for each service. It contains an empty file for each condition that the service meets, and the bundle.
const runDir = "/run/claviger-containers"

// ConditionsDir has the file SERVICE/CONDITION for each condition that a service meets.
const ConditionsDir = runDir

const (
	pollInterval     = 100 * time.Millisecond
	reminderInterval = time.Minute // between two reports that a service still waits
)

// Config says which service to run, and where its messages go.
type Config struct {
	Service        string
	CredentialsDir string // systemd's $CREDENTIALS_DIRECTORY
	// Output receives what the container prints, which the host must not see. It must be safe for concurrent use.
	Output io.Writer
	// Report receives changes of the service's state. They contain neither secrets nor the container's output.
	Report func(message string)
}

// launch is one run of a service.
type launch struct {
	config    Config
	app       *container.Application
	service   *container.Service
	variables map[string]string // secret
	user      ociUser

	agentToken string // empty unless the service has an AgentPort
}

// Run starts a service, and returns when it has ended. When ctx ends, it stops the service. Like a report, the error is safe to show
// to the host. Run leaves its mounts and its DNS server behind, so it needs a process with its own mount namespace.
func Run(ctx context.Context, config Config) error {
	l := &launch{config: config}
	err := l.run(ctx)
	if err == nil || errors.Is(err, context.Canceled) {
		return nil
	}
	return fmt.Errorf("service %s failed: %w%s", config.Service, err, l.describeFullStorage())
}

func (l *launch) run(ctx context.Context) error {
	if err := l.setUp(ctx); err != nil {
		return setupError{err}
	}
	if err := l.runContainer(ctx); err != nil {
		return l.countFailure(err)
	}
	return nil
}

func (l *launch) setUp(ctx context.Context) error {
	if err := l.readManifest(); err != nil {
		return err
	}
	if err := l.markNotRunning(); err != nil { // a killed launcher could not do that
		return err
	}
	if err := l.readVariables(); err != nil {
		return err
	}
	// Wait first, so that a dependency's image is the one that fills a shared volume.
	if err := l.waitForDependencies(ctx); err != nil {
		return err
	}
	if err := l.waitForAgent(ctx); err != nil {
		return err
	}
	if err := l.prepareBundle(); err != nil {
		return err
	}
	if err := l.createNetwork(); err != nil {
		return fmt.Errorf("creating its network: %w", err)
	}
	return l.waitForCertificate(ctx)
}

// ReadApplication reads the manifest of the running guest.
func ReadApplication() (*container.Application, error) {
	data, err := os.ReadFile(container.ManifestFile)
	if err != nil {
		return nil, err
	}
	app := new(container.Application)
	if err := json.Unmarshal(data, app); err != nil {
		return nil, fmt.Errorf("%s: %w", container.ManifestFile, err)
	}
	return app, nil
}

func (l *launch) readManifest() (err error) {
	l.app, err = ReadApplication()
	if err != nil {
		return err
	}
	l.service, err = l.app.Service(l.config.Service)
	return err
}

func (l *launch) readSecret(name string) ([]byte, error) {
	if l.config.CredentialsDir == "" {
		return nil, fmt.Errorf("the secret %s comes from systemd: start the service with systemctl", name)
	}
	value, err := os.ReadFile(filepath.Join(l.config.CredentialsDir, l.app.CredentialID(name)))
	if err != nil {
		return nil, fmt.Errorf("secret %s: %w", name, err)
	}
	return value, nil
}

func (l *launch) readVariables() error {
	if !l.service.HasVariables() {
		return nil
	}
	data, err := l.readSecret(container.VariablesSecret)
	if err != nil {
		return err
	}
	if json.Unmarshal(data, &l.variables) != nil { // the JSON error could quote the secret
		return fmt.Errorf("the secret %s has no fields: store it with 'claviger secret put --env-file'", container.VariablesSecret)
	}
	return nil
}

// inBundle returns a path in the OCI bundle, which is a tmpfs that only this launcher sees.
func (l *launch) inBundle(name string) string {
	return filepath.Join(runDir, l.config.Service, "bundle", name)
}

func (l *launch) reportf(format string, args ...any) {
	l.config.Report("service " + l.service.Name + " " + fmt.Sprintf(format, args...))
}

func conditionFile(service string, condition container.Condition) string {
	return filepath.Join(runDir, service, string(condition))
}

// setCondition tells the launchers of other services whether this one meets a condition.
func (l *launch) setCondition(condition container.Condition, met bool) error {
	file := conditionFile(l.service.Name, condition)
	if !met {
		return os.RemoveAll(file)
	}
	return os.WriteFile(file, nil, 0o600)
}

func (l *launch) markNotRunning() error {
	return errors.Join(l.setCondition(container.Running, false), l.setCondition(container.Healthy, false))
}

func (l *launch) waitForDependencies(ctx context.Context) error {
	goals := map[container.Condition]string{
		container.Started:   "to start",
		container.Healthy:   "to become healthy",
		container.Completed: "to complete successfully",
	}
	for _, d := range l.service.DependsOn {
		if err := l.waitForFile(ctx, conditionFile(d.Service, d.Condition), d.Service+" "+goals[d.Condition]); err != nil {
			return err
		}
	}
	return nil
}

// waitForFile waits without a time limit, because nobody can log in to start a service that has given up.
func (l *launch) waitForFile(ctx context.Context, file, meaning string) error {
	var reported time.Time
	for {
		if _, err := os.Stat(file); !errors.Is(err, os.ErrNotExist) {
			return err
		}
		if time.Since(reported) >= reminderInterval {
			l.reportf("waits for %s", meaning)
			reported = time.Now()
		}
		if err := pause.For(ctx, pollInterval); err != nil {
			return err
		}
	}
}
