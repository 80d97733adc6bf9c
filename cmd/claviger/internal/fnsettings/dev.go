package fnsettings

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

// CeilMebibytes converts n bytes to MiB, rounding up.
func CeilMebibytes(n int64) int { return int((n + 1<<20 - 1) >> 20) }

// DevLimits holds the flags of 'claviger dev' that set the maximum limits for projects. They use the same names and
// value syntax as the limits in project.yaml.
type DevLimits struct {
	Limits
	snapshot, storage string
}

// Register adds the flags to cmd.
func (l *DevLimits) Register(cmd *cobra.Command) {
	for _, f := range []struct {
		to         *string
		name, text string
	}{
		{&l.Memory, "memory", "maximum for a project's limits.memory, a `size` such as 256MiB"},
		{&l.Time, "time", "maximum for a project's limits.time, a `duration` such as 30s"},
		{&l.Bundle, "bundle", "maximum for a project's limits.bundle, a `size`"},
		{&l.Arguments, "arguments", "maximum for a project's limits.arguments, a `size`"},
		{&l.Result, "result", "maximum for a project's limits.result, a `size`"},
		{&l.snapshot, "snapshot", "`size` that a bundle may leave in memory once it is evaluated; default 24MiB"},
		{&l.storage, "storage", "`size` of one project's data; default 64MiB"},
	} {
		cmd.Flags().StringVar(f.to, f.name, "", f.text)
	}
}

// Parse returns the maximum limits that a project may request, and the values of --snapshot and --storage in MiB. The
// value of a flag that is not set is zero.
func (l *DevLimits) Parse() (most client.Limits, snapshot, storage int, err error) {
	const (
		maxSnapshotMiB = 64
		maxStorageMiB  = 16 << 10
	)
	most, err = l.Limits.Parse("claviger dev")
	if err != nil {
		return most, 0, 0, err
	}
	snapshot, err = parseMiBFlag("snapshot", l.snapshot, maxSnapshotMiB)
	if err != nil {
		return most, 0, 0, err
	}
	storage, err = parseMiBFlag("storage", l.storage, maxStorageMiB)
	if err != nil {
		return most, 0, 0, err
	}

	// Encoding the settings validates the limits.
	if _, err := (client.Settings{Limits: most}).Encode(); err != nil {
		return most, 0, 0, cli.Usagef("%s", strings.TrimPrefix(err.Error(), client.ErrFormat.Error()+": "))
	}
	return most, snapshot, storage, nil
}

// parseMiBFlag parses the value of the named size flag and returns it in MiB, rounded up. An empty value gives zero.
func parseMiBFlag(name, text string, maxMiB int) (int, error) {
	if text == "" {
		return 0, nil
	}
	n, err := parseSize(text)
	if err != nil {
		return 0, cli.Usagef("--%s: %w", name, err)
	}
	mib := CeilMebibytes(n)
	if mib > maxMiB {
		return 0, cli.Usagef("--%s: at most %dMiB", name, maxMiB)
	}
	return mib, nil
}
