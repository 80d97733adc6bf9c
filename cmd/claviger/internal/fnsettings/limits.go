package fnsettings

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// Limits is the section "limits" of project.yaml. Time is a duration such as 300s, and the other fields are sizes
// such as 512MiB.
type Limits struct {
	Memory    string `yaml:"memory"`
	Time      string `yaml:"time"`
	Bundle    string `yaml:"bundle"`
	Arguments string `yaml:"arguments"`
	Result    string `yaml:"result"`
	Snapshot  string `yaml:"snapshot"`
}

// Parse converts the limits that are set. Its errors begin with file.
func (l *Limits) Parse(file string) (out client.Limits, err error) {
	for _, f := range []struct {
		key, text string
		to        *int64
	}{
		{"memory", l.Memory, &out.Memory},
		{"bundle", l.Bundle, &out.Bundle},
		{"arguments", l.Arguments, &out.Arguments},
		{"result", l.Result, &out.Result},
		{"snapshot", l.Snapshot, &out.Snapshot},
	} {
		if f.text == "" {
			continue
		}
		*f.to, err = parseSize(f.text)
		if err != nil {
			return out, cli.Usagef("%s: limits.%s: %v", file, f.key, err)
		}
	}
	if l.Time == "" {
		return out, nil
	}
	out.Time, err = time.ParseDuration(strings.ReplaceAll(l.Time, " ", ""))
	if err != nil || out.Time <= 0 {
		return out, cli.Usagef("%s: limits.time: %.40q is not a valid time: use the form 300s or 5m", file, l.Time)
	}
	return out, nil
}

var sizePattern = lazyregexp.New(`^([0-9]{1,9}) ?([KMG]iB)$`)

// unitShift maps each unit of sizePattern to its power of two.
var unitShift = map[string]int{"KiB": 10, "MiB": 20, "GiB": 30}

// parseSize parses a size such as 512MiB into bytes. Units such as MB are rejected as ambiguous, because many people
// mean MiB by them.
func parseSize(text string) (int64, error) {
	m := sizePattern.FindStringSubmatch(strings.TrimSpace(text))
	if m == nil {
		return 0, fmt.Errorf("%.40q is not a valid size: use the form 512MiB (KiB, MiB and GiB)", text)
	}
	n, err := strconv.ParseInt(m[1], 10, 64)
	if err != nil || n == 0 {
		return 0, fmt.Errorf("a limit of %s is not valid: remove the line to use the default", text)
	}
	return n << unitShift[m[2]], nil
}
