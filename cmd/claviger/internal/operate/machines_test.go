//go:build unix

package operate

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func exitCodeOf(err error) int {
	if err != nil {
		return 1
	}
	return 0
}

func (l *deployment) newFunctionHost(name string) *vm {
	m := l.newVM(name)
	m.program = func(ctx context.Context, image string, log io.Writer) int {
		err := fnd.Setup(ctx, &cli.Streams{Out: io.Discard, Err: log}, filepath.Join(m.disk, "fn.yaml"), m.addressAt(100), func(*platform.Collateral, *slog.Logger) (fnd.Platform, error) {
			place, err := (&simworld.Config{World: l.pathOf("world.json"), Machine: name, Image: image}).Start(".", simworld.RuntimeImage)
			return fnd.Platform{Place: place}, err
		})
		return exitCodeOf(err)
	}
	return m.bootDaemon()
}

// addFunctionHost boots a function host, and lists it in cluster.yaml.
func (l *deployment) addFunctionHost(name string) *vm {
	host := l.newFunctionHost(name)
	l.writeFile("production/functions.json", fmt.Sprintf(`{"constraint": %q}`, simworld.RuntimeImage.Constraint()))
	l.editSpec(func(s *clusterspec.Spec) {
		s.Functions.Hosts = map[string]string{name: host.addressAt(0)}
		s.Functions.Image.Registers = "functions.json"
		s.Functions.Settings = clusterspec.Settings{"engine": "interpreter"}
	})
	return host
}

func TestRestoreAtNewAddressesNamesTheFunctionHostsToReboot(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	l.addFunctionHost("fn")
	l.wantOutput(0, "start function host fn", apply)
	l.wantOutput(0, "", "cluster snapshot @production @monday.zip")
	l.vms["a"].eraseDisk()
	l.editSpec(func(s *clusterspec.Spec) { s.Nodes["a"] = l.newVM("a2").bootDaemon().addressAt(0) })
	l.wantOutput(0, "function host fn has started with an earlier cluster file", restoreOf("monday.zip")+asAlice+asBob)
}

func TestFunctionHostIsConfiguredAndUpdated(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	host := l.newFunctionHost("fn")
	owner := l.newKey("owner.key")
	pin := func(version string) {
		image := simworld.RuntimeImage
		image.Version = version
		l.writeFile("production/functions.json", fmt.Sprintf(`{"constraint": %q}`, image.Constraint()))
	}
	l.editSpec(func(s *clusterspec.Spec) {
		s.Functions.Hosts = map[string]string{"fn": host.addressAt(0)}
		s.Functions.Image.Registers = "functions.json"
		s.Functions.Settings = clusterspec.Settings{"engine": "interpreter"}
	})
	pin("2")
	l.wantOutput(1, "does not run the pinned image", apply)
	if _, err := os.Stat(host.disk + "/fn.yaml"); err == nil {
		t.Fatal("a host with an unpinned image got the configuration")
	}
	pin("1")
	l.wantOutput(0, "start function host fn", apply)
	l.editSpec(func(s *clusterspec.Spec) { s.Functions.Settings["owners"] = []string{owner} })
	l.wantOutput(0, "reboot function host fn", apply)
	l.mustMatch(host.readFile("fn.yaml"), "("+owner+")")
	l.image = "2"
	pin("2")
	l.wantOutput(0, "with the new image", apply)
	l.wantRestarts("fn fn")
	l.wantNoPlan("")
	l.wantOutput(0, "management API", "cluster logs @production fn")
}

func TestCertificatesAndCollateralReachTheNode(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newDeployment(t)
	l.wantOutput(0, "", l.initLine("a")+" --expected @registers.json")
	a := l.vms["a"]
	l.editSpec(func(s *clusterspec.Spec) {
		s.Settings = clusterspec.Settings{"listen": clusterspec.Settings{"public": a.addressAt(1)}, "public": clusterspec.Settings{"certificate": "public.pem", "key": "public.key"},
			"collateral": clusterspec.Settings{"url": "https://127.0.0.1:1", "ca_file": "pccs-ca.pem"}}
	})
	l.wantOutput(2, "does not exist", signedApply)
	first := l.newCertificate()
	l.writeFile("production/pccs-ca.pem", first)
	l.wantOutput(0, "1 node votes", signedApply)
	conn, err := tls.Dial("tcp", a.addressAt(1), &tls.Config{InsecureSkipVerify: true})
	must(t, err)
	defer conn.Close()
	if block, _ := pem.Decode([]byte(first)); !bytes.Equal(conn.ConnectionState().PeerCertificates[0].Raw, block.Bytes) || a.readFile("pccs-ca.pem") != first {
		t.Error("the node lacks a certificate")
	}
	renewed := l.newCertificate()
	l.wantOutput(0, "send public.key, public.pem", apply)
	if a.readFile("public.pem") != renewed {
		t.Error("the node lacks the renewed certificate")
	}

	// The snapshot has no private key, and restores the cluster without it.
	l.wantOutput(0, "", "cluster snapshot @production @all.zip")
	a.eraseDisk()
	l.wantOutput(1, "nothing answers on this port", "cluster recover run @restored --on a --from @all.zip --timeout 1s")
	gone := a.addressAt(0)
	a = l.newVM("elsewhere").bootDaemon()
	l.writeFile("restored/cluster.yaml", strings.Replace(l.readFile("restored/cluster.yaml"), gone, a.addressAt(0), 1))
	l.recoverFromSnapshot("all.zip")
	if a.readFile("pccs-ca.pem") != first {
		t.Error("the restored node lacks the CA of its PCCS")
	}
}

func (l *deployment) newCertificate() string {
	public, key, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{NotAfter: time.Now().AddDate(1, 0, 0), DNSNames: []string{"localhost"}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
	must(l.t, err)
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	must(l.t, err)
	l.writeFile("production/public.key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret})))
	l.writeFile("production/public.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	return l.readFile("production/public.pem")
}

// The node has only the collateral on its disk, as on hardware without a network.
func TestOfflineNodeIsBootstrappedWithTheOperatorsCollateral(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, update := range []pcs.Update{"", pcs.Early, pcs.Standard} {
		t.Run("update="+string(update), func(t *testing.T) {
			t.Parallel()
			bootstrapOffline(t, update)
		})
	}
}

func bootstrapOffline(t *testing.T, update pcs.Update) {
	l := newDeployment(t)
	a := l.newVM("a")
	world, err := sim.OpenWorld(l.pathOf("world.json"))
	must(t, err)
	verifier, err := attest.NewVerifier(attest.Config{Root: world.Root()})
	must(t, err)
	openDirectory := func(dir string, update pcs.Update) *pcs.Directory {
		must(t, os.MkdirAll(dir, 0o700))
		d, err := pcs.OpenDirectory(pcs.DirectoryConfig{Path: dir, Verifier: verifier, Update: update})
		must(t, err)
		return d
	}
	place, err := (&simworld.Config{World: l.pathOf("world.json"), Machine: "a"}).Start(".", simworld.NodeImage)
	must(t, err)
	evidence, err := place.Evidence(t.Context(), [64]byte{})
	must(t, err)
	place.Collateral = openDirectory(a.disk+"/collateral", update).Collateral
	a.program = func(ctx context.Context, _ string, log io.Writer) int {
		err := kdsd.Setup(ctx, &cli.Streams{Out: io.Discard, Err: log}, a.disk+"/node.yaml", &kdsd.ModeFlags{Door: a.addressAt(100)},
			func(*platform.Collateral, *slog.Logger) (kdsd.Platform, error) {
				return kdsd.Platform{Place: place}, nil
			})
		return exitCodeOf(err)
	}
	init := l.initLine() + " --expected @registers.json --node " + a.bootDaemon().addressAt(0)
	l.wantOutput(1, "claviger collateral fetch", init)

	quote, err := attest.ParseEvidence(evidence.Quote)
	must(t, err)
	issuer, err := attest.PCKIssuer(quote)
	must(t, err)
	_, err = openDirectory(l.pathOf("production/collateral"), "").Import(evidence.Collateral, issuer)
	must(t, err)
	l.wantOutput(0, "", init)
	l.editSpec(func(s *clusterspec.Spec) {
		s.Settings = clusterspec.Settings{"collateral": clusterspec.Settings{"offline": true, "update": string(update)}}
	})
	l.wantOutput(0, "1 node votes", signedApply)
	l.wantOutput(0, "send collateral to node a", apply)
}

func TestLogsAreEscapedAndFollowed(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	a := l.vms["a"]
	l.wantOutput(2, "it has a", "cluster logs @production z")
	if out := l.wantOutput(0, `"line"`, "cluster logs @production a --tail 2 --json"); strings.Count(out, `"line"`) != 2 {
		t.Error("--tail 2 has not printed two lines")
	}
	if out := l.wantOutput(0, "", "cluster logs @production a --tail 0"); out != "" {
		t.Error("--tail 0 has printed old lines")
	}
	l.editSpec(func(s *clusterspec.Spec) { s.Nodes["b"] = l.newVM("b").bootDaemon().addressAt(0) })
	l.wantOutput(1, "has no management key yet", "cluster logs @production b")
	l.wantOutput(0, "its log", "report --cluster @production/cluster.json --management-key @production/setup.key")

	var out processtest.Log
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan int, 1)
	go func() {
		ended <- run(ctx, []string{"cluster", "logs", l.pathOf("production"), "a", "-f"}, nil, nil, &out, &out)
	}()
	l.waitUntil("the first lines", func() bool { return strings.Contains(out.String(), "bootstrapped a cluster") })
	a.Stop()
	logs, _ := filepath.Glob(a.disk + "/log/*.log")
	name := "log/" + filepath.Base(logs[len(logs)-1])
	must(t, clusterfolder.Write(a.disk, name, []byte(a.readFile(name)+"\x1b[2Jfrom the host\n")))
	a.bootDaemon()
	l.waitUntil("the lines after the restart", func() bool { return strings.Contains(out.String(), "from the host") })
	cancel()
	if text := out.String(); <-ended != 0 || strings.Contains(text, "\x1b") || strings.Count(text, "bootstrapped a cluster") != 1 {
		t.Errorf("want exit code 0, no escape characters and no repeated lines from 'logs -f', got %q", text)
	}
}
