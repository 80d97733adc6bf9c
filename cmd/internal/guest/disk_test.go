//go:build linux

package guest

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

// otherACPI is a TD with the same firmware and image, but another RTMR0. Its owner can run code in its kernel.
type otherACPI struct{ *sim.Enclave }

func (e otherACPI) Quote(ctx context.Context, data [enclave.ReportDataSize]byte) ([]byte, error) {
	raw, err := e.Enclave.Quote(ctx, data)
	if err != nil {
		return nil, err
	}
	q, err := attest.ParseEvidence(raw)
	if err != nil {
		return nil, err
	}
	body := q.TDX().Body
	body.RTMR[0][0] ^= 1
	return e.Machine().Platform().QuoteTDX(body)
}

var shopImage = sim.Image{Kind: enclave.TDX, Name: "shop"}

// diskSite has a cluster, an empty disk, and a cryptsetup wrapper that records an open instead of creating the mapping.
type diskSite struct {
	*testing.T
	cluster      *simcluster.Cluster
	disk, opened string
}

func newDiskSite(t *testing.T) *diskSite {
	program, err := exec.LookPath("cryptsetup")
	if err != nil {
		t.Skip("SKIPPED: cryptsetup is not installed")
	}
	dir := t.TempDir()
	s := &diskSite{T: t, disk: filepath.Join(dir, "disk"), opened: filepath.Join(dir, "opened")}
	script := "#!/bin/sh\ncase \"$*\" in *' open --type luks2 '*) : >" + s.opened + "; exit ;; esac\nexec " + program + " \"$@\"\n"
	if err := os.WriteFile(filepath.Join(dir, "cryptsetup"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	if err := os.WriteFile(s.disk, make([]byte, 24<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	site := newSandboxSite(t)
	s.cluster = site.cluster
	// The policy's entry lacks RTMR0, so the image's constraint is served to everybody, as by an earlier release.
	anyRTMR0 := must(govern.AlternativeOf(must(policy.ParseConstraint(shopImage.Constraint()))(t)))(t)
	site.createPolicyOf("shop", anyRTMR0)
	site.nameForConstraint("acme/shop", shopImage.Constraint())
	return s
}

func (s *diskSite) launchGuest(machine string) *sim.Enclave {
	return must(must(s.cluster.World.Machine(machine))(s.T).Launch(shopImage))(s.T)
}

// diskGuest is a guest with its guest.yaml.
type diskGuest struct {
	cluster *simcluster.Cluster
	tee     enclave.TEE
	policy  string
}

func (diskGuest) Register(*cobra.Command) {}

func (g diskGuest) Open(context.Context) (*platform.Place, string, error) {
	w := g.cluster.World
	return &platform.Place{TEE: g.tee, Root: w.Root(), Collateral: w.Collateral, Cluster: g.cluster.File()}, g.policy, nil
}

// runDiskCommand runs 'claviger disk', and returns its exit code and what it has printed.
func (s *diskSite) runDiskCommand(tee enclave.TEE, policy string, args ...string) (int, string) {
	var out bytes.Buffer
	streams := &cli.Streams{Out: &out, Err: &out}
	source := func() Source { return diskGuest{s.cluster, tee, policy} }
	if policy == "" {
		args = append(args, "--require-policy=false")
	}
	return cli.Run(s.Context(), DiskCommand(streams, source), streams, args), out.String()
}

func (s *diskSite) wasOpened() bool {
	_, err := os.Stat(s.opened)
	return err == nil
}

// The constraint for a bare image pins neither RTMR0 nor, on Azure, PCR2. The VM's owner can therefore obtain its keys on a modified
// machine. A policy excludes that machine, so a guest with a policy must refuse a disk that was formatted there.
func TestGuestWithAPolicyRefusesADiskOfItsBareImage(t *testing.T) {
	testtier.Long(t)
	s := newDiskSite(t)
	if code, out := s.runDiskCommand(otherACPI{s.launchGuest("owner")}, "", "format", "--no-integrity-unsafe", s.disk, "data"); code != 0 {
		t.Fatalf("disk format failed in the owner's TD:\n%s", out)
	}
	// The arguments of claviger-disk@.service. The policy is never asked, so it need not even exist.
	code, out := s.runDiskCommand(s.launchGuest("honest"), "POLICY:"+strings.Repeat("ab", 32), "open", "--require-policy", "--format-if-empty", s.disk, "data")
	if code == 0 || s.wasOpened() {
		t.Errorf("the guest has opened a disk whose key a TD with another RTMR0 has:\n%s", out)
	}
	// The refusal names the option that opens the disk for a copy.
	_, constraint, _ := strings.Cut(out, "with --policy ")
	code, out = s.runDiskCommand(s.launchGuest("honest"), "POLICY:"+strings.Repeat("ab", 32), "open", s.disk, "old", "--key", "disk/data", "--policy", strings.Trim(constraint, "'\n"))
	if code != 0 || !s.wasOpened() {
		t.Errorf("the remedy does not open the disk:\n%s", out)
	}
}

// The host can offer a disk that was formatted without integrity protection by an older image. The guest must refuse it, because
// all later writes would lack checksums.
func TestIntegrityFlagRefusesADiskWithoutChecksums(t *testing.T) {
	testtier.Long(t)
	s := newDiskSite(t)
	guest := s.launchGuest("honest")
	if code, out := s.runDiskCommand(guest, "", "format", "--no-integrity-unsafe", s.disk, "data"); code != 0 {
		t.Fatalf("disk format failed:\n%s", out)
	}
	code, out := s.runDiskCommand(guest, "", "open", "--format-if-empty", "--integrity", s.disk, "data")
	if code == 0 || s.wasOpened() {
		t.Errorf("the guest asks for integrity, and has opened a disk without:\n%s", out)
	}
	for _, verb := range []string{"open", "test"} {
		if code, out := s.runDiskCommand(guest, "", verb, "--integrity", s.disk, "data"); code != 1 || !strings.Contains(out, "has no integrity protection") {
			t.Errorf("disk %s: exit code %d:\n%s; want 1, with the missing integrity as the cause", verb, code, out)
		}
	}
}

func TestRetryOutlastsAnHourButNotAForeignDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		began, k := time.Now(), &session{timeout: startTimeout, endpoints: []string{"kds.example:7201"}, warn: func(string) {}}
		err := retryUntilReleased(t.Context(), &log, func() error {
			if time.Since(began) > time.Hour {
				return errOtherCluster
			}
			return k.withTimeout(t.Context(), func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() })
		})
		if err != errOtherCluster || strings.Count(log.String(), "did not answer at kds.example:7201") != 4 {
			t.Errorf("retryUntilReleased: %v, want errOtherCluster after 4 logged timeouts:\n%s", err, &log)
		}
	})
}
