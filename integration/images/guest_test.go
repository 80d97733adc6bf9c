//go:build linux

package images

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

const guestPassword = "hunter2"

// guest is a VM of the profile guest, with the services of testdata/guest.
type guest struct {
	*site
	image *image
	disk  string
	boots int    // how often its service has started
	key   string // the hash of that service's key, which must never change
}

// prepareGuest makes the policy acme/shop with a secret and a DNS name, and builds the image for the site's cluster.
func prepareGuest(s *site, options ...string) *guest {
	s.t.Helper()
	const operators, approver = " --cluster cluster.json --key alice.key --key bob.key", " --cluster cluster.json --key erin"
	s.runScript(`ssh-keygen -q -t ed25519 -N '' -f erin
		claviger sim quote --machine shop --image shop --kind tdx --out shop.bin
		printf ` + guestPassword + ` >password.txt`)
	s.runCommand("claviger cluster team acme --member erin.pub" + operators)
	s.runCommand("claviger cluster rights acme --domain shop.example" + operators)
	s.runCommand("claviger policy new acme/shop --approver erin.pub --from-quote shop.bin >shop.yaml")
	s.runCommand("echo 'certificates: {dns: [shop.example]}' >>shop.yaml")
	policy := mustFind(s.t, s.runCommand("claviger policy propose shop.yaml"+approver), `(POLICY:[0-9a-f]{64})`)
	s.runCommand("claviger secret put acme/shop/password --file password.txt" + approver)

	agentLines := mustFind(s.t, readFile(s.t, filepath.Join(checkout, "docs/tutorials/existing-service.md")), "(?s)```ini\n(\\[Unit\\].*?)```")
	files := map[string]string{
		"etc/claviger/guest.yaml":                        "policy: " + policy + "\n",
		"etc/claviger/cluster.json":                      readFile(s.t, filepath.Join(s.dir, "cluster.json")),
		"etc/claviger/world.json":                        readFile(s.t, s.world),
		"etc/systemd/system/shop.service.d/agent.conf":   agentLines,
		"etc/systemd/system/reader.service.d/agent.conf": regexp.MustCompile(`LoadCredential.*\n`).ReplaceAllString(agentLines, ""),
	}
	must(s.t, fs.WalkDir(os.DirFS("testdata/guest"), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			files[name] = readFile(s.t, filepath.Join("testdata/guest", name))
		}
		return err
	}))
	// With random addresses, the emulator translates the libraries again for each process.
	options = append(options, "--with", "norandmaps")
	img := buildImage(s.t, recipe{profile: "guest", programs: map[string]string{"claviger-guest": buildCommand(s.t, "claviger")}, extra: files, options: options})
	return &guest{site: s, image: img, disk: emptyDisk(s.t, 128<<20)}
}

// firstBoots formats the disk, and opens it again after a clean shutdown.
func (g *guest) firstBoots() {
	g.t.Helper()
	g.bootAndCheck("first boot").pressPowerButton()
	if strings.Contains(readFile(g.t, g.disk), "lost+found") {
		g.t.Error("the guest's disk is not encrypted")
	}
	g.bootAndCheckOn("second boot, with the devices of deploy/tdx", hardware{tdxKernel: g.image.efi}).stopAsTheTDXUnitDoes()
}

func (g *guest) bootAfterRecovery() {
	g.t.Helper()
	g.bootAndCheck("boot after the recovery").cutPower()
}

// bootAndCheck boots the guest, and checks that the real systemd units give its service the disk, the key, the secret and a certificate.
func (g *guest) bootAndCheck(occasion string) *machine {
	g.t.Helper()
	return g.bootAndCheckOn(occasion, hardware{})
}

func (g *guest) bootAndCheckOn(occasion string, h hardware) *machine {
	g.t.Helper()
	h.name = "shop"
	h.image = g.image.raw
	h.disks = []string{g.disk}
	m := g.bootMachine(h)
	state := m.guestState()
	g.addToTranscript("# shop: %s: services started %v after power", occasion, m.timeSinceBoot())
	for name, want := range map[string]string{"failed": "", "data-went-away": "", "started": "started-plain started-reader", "data": encryptedData} {
		if state[name] != want {
			g.t.Fatalf("%s: %s is %q, want %q; the consoles are in %s", occasion, name, state[name], want, g.logFolder())
		}
	}
	m.waitFor(`shop\[\d+\]: ACCEPT`)
	get := g.httpsClient()
	g.boots++
	if get("boots") != strings.Repeat("boot\n", g.boots) {
		g.t.Errorf("%s: the disk has %q after %d boots", occasion, get("boots"), g.boots)
	}
	if file, answer := get("password"), get("vault"); file != guestPassword || !strings.Contains(answer, `"value":"`+guestPassword+`"`) {
		g.t.Errorf("%s: the secret's file has %q, and Vault's API answers %q", occasion, file, answer)
	}
	key := mustFind(g.t, get("key"), `^32 ([0-9a-f]{64})`)
	if g.key != "" && key != g.key {
		g.t.Errorf("%s: the service has another key", occasion)
	}
	g.key = key
	g.addToTranscript("# shop: has its disk, its key, the secret, and a certificate for shop.example")
	if m.tpm != nil {
		m.checkRegisters(g.image)
	}
	return m
}

// httpsClient returns a function that fetches a file of the guest's service. It trusts only the cluster's CA.
func (g *guest) httpsClient() func(name string) string {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(g.runScript("claviger certificate bundle --cluster cluster.json")))
	client := &http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: g.dialInSite, TLSClientConfig: &tls.Config{RootCAs: roots}}}
	return func(name string) string {
		g.t.Helper()
		response, err := client.Get("https://shop.example/" + name)
		must(g.t, err)
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		must(g.t, err)
		return string(body)
	}
}

// encryptedData is what the probe prints if /dev/mapper/data is a link to a LUKS2 volume.
const encryptedData = "CRYPT-LUKS2 ../dm-"

// guestState waits for the end of the boot, and returns what testdata/guest/usr/local/bin/probe has printed.
func (m *machine) guestState() map[string]string {
	m.t.Helper()
	state := map[string]string{}
	for pair := range strings.SplitSeq(m.waitFor(`probe: (.*)\|end`)[1], "|") {
		name, value, _ := strings.Cut(pair, "=")
		state[name] = strings.TrimSpace(value)
	}
	return state
}

// pressPowerButton waits for a clean shutdown.
func (m *machine) pressPowerButton() {
	m.t.Helper()
	m.runInMonitor("system_powerdown")
	m.waitFor(`reboot: Power down`)
	m.cutPower()
}
