package attest_test

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
)

// The error names the inputs that are most often mistaken for a quote.
func TestParseHints(t *testing.T) {
	t.Parallel()
	raw, _ := realEvidence(t)
	for name, tc := range map[string]struct {
		raw  []byte
		says string
	}{
		"padded with zeros":      {append(bytes.Clone(raw), make([]byte, 1000)...), fmt.Sprintf("has %d bytes: remove the 1000", len(raw))},
		"hexadecimal":            {[]byte(hex.EncodeToString(raw)), "this is text"},
		"Base64":                 {[]byte(base64.StdEncoding.EncodeToString(raw)), "this is text"},
		"an Open Enclave report": {append([]byte{1, 0, 0, 0, 2, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}, raw...), "Open Enclave report"},
		"nothing":                {nil, "ask the enclave"},
		"cut off":                {raw[:len(raw)-1], "ask the enclave"},
		"by the TDX module":      {append([]byte{0xd8, 0x3d, 0xd2, 0x84}, make([]byte, 100<<10)...), "DICE"},
		"oversized text":         {bytes.Repeat([]byte("00"), attest.MaxQuote), "this is text"},
	} {
		_, err := attest.Parse(tc.raw)
		if err == nil || !strings.Contains(err.Error(), tc.says) {
			t.Errorf("Parse, %s: got %v, want a hint with %q", name, err, tc.says)
		}
	}
}

// One stage can fail for several reasons, and the hint gives the remedy for the actual one.
func TestHintsNameTheCause(t *testing.T) {
	t.Parallel()
	w := newIntelFixture(t, 1)
	m := w.newMachine(t, simpki.PlatformConfig{Name: "a"})
	q := mustParse(t, sgxQuote(t, m, report).Append(nil))
	good := w.issueCollateral(t, attest.SGX, simpki.DefaultFMSPC)
	exchanged := *good
	exchanged.RootCRL, exchanged.PCKCRL = good.PCKCRL, good.RootCRL
	indented := *good
	indented.TCBInfo = bytes.Replace(good.TCBInfo, []byte(`,"version"`), []byte(`, "version"`), 1)
	for name, tc := range map[string]struct {
		collateral *attest.Collateral
		at         time.Time
		stage      attest.Stage
		says       string
	}{
		"a clock an hour behind":  {good, simNow.Add(-25 * time.Hour), attest.StageRevocation, "is behind"},
		"a clock a year ahead":    {good, simNow.AddDate(1, 0, 0), attest.StageRevocation, "clock is ahead"},
		"a clock a century ahead": {good, simNow.AddDate(100, 0, 0), attest.StageChain, "clock is ahead"},
		"lists exchanged":         {&exchanged, simNow, attest.StageRevocation, "lists are not swapped"},
		"an indented document":    {&indented, simNow, attest.StageCollateral, "exactly as the service sends it"},
	} {
		_, err := w.verifier.Verify(q, tc.collateral, tc.at)
		checkStage(t, name, nil, err, tc.stage)
		if behind := strings.Contains(tc.says, "behind"); errors.Is(err, attest.ErrClock) != behind {
			t.Errorf("%s: ErrClock is %v", name, !behind)
		}
		if err == nil || !strings.Contains(err.Error(), tc.says) {
			t.Errorf("Verify with %s: got %v, want a hint with %q", name, err, tc.says)
		}
	}
}
