package prediction

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/BurntSushi/toml"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/firmwaretest"
)

func writeTempFile(t *testing.T, content string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

func initDataWith(algorithm string) string {
	return "version = '0.1.0'\nalgorithm = '" + algorithm + "'\n[data]\n'cdh.toml' = 'image.image_security_policy = \"{}\"'\n'policy.rego' = '''\nalgorithm = 'md5'\ndefault ExecProcessRequest := false\n'''\n"
}

func manifestWith(initData string) string {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	fmt.Fprint(w, initData)
	w.Close()
	return "annotations:\r\n  io.katacontainers.config.hypervisor.cc_init_data: \"" + base64.StdEncoding.EncodeToString(packed.Bytes()) + "\"\r\n"
}

func TestInitDataHash(t *testing.T) {
	t.Parallel()
	for algorithm, want := range map[string]string{
		"sha256": fmt.Sprintf("%x%032d", sha256.Sum256([]byte(initDataWith("sha256"))), 0),
		"sha384": fmt.Sprintf("%x", sha512.Sum384([]byte(initDataWith("sha384")))),
		"sha512": fmt.Sprintf("%x", sha512.Sum512([]byte(initDataWith("sha512"))))[:96],
	} {
		for _, content := range []string{initDataWith(algorithm), "\ufeff" + manifestWith(initDataWith(algorithm))} {
			v, _, stderr, _ := runMeasure(t, "--json", "--init-data", writeTempFile(t, content))
			if stderr != "" || len(v.Registers) != 2 {
				t.Errorf("%s: stderr %q, registers %+v; want no warning and two registers", algorithm, stderr, v.Registers)
				continue
			}
			if v.Registers[0].Value != want || v.Registers[1].Value != want[:64] {
				t.Errorf("%s: registers = %+v, want %s and its first 32 bytes", algorithm, v.Registers, want)
			}
			if v.Constraint+v.Policy != "" {
				t.Errorf("%s: constraint %q, entry %q; want neither for init data alone", algorithm, v.Constraint, v.Policy)
			}
		}
	}
}

func TestPodEntryPinsInitData(t *testing.T) {
	t.Parallel()
	firmware, initData := writeTempFile(t, string(firmwaretest.Image(true))), writeTempFile(t, initDataWith("sha384"))
	hash := fmt.Sprintf("%x", sha512.Sum384([]byte(initDataWith("sha384"))))[:64]
	for kind, field := range map[string]string{tdx: "mrconfigid: ", snp: "host_data: "} {
		v, _, stderr, _ := runMeasure(t, "--json", recordedFile("boot/app.efi"), "--kind", kind, "--firmware", firmware, "--cmdline", "quiet", "--init-data", initData)
		if !strings.Contains(v.Constraint, hash) || !strings.Contains(v.Policy, field+hash) {
			t.Errorf("%s: want the hash of the init data in the constraint and the entry, got: %s %+v", kind, stderr, v)
		}
		if !strings.Contains(v.Warning, "Kata 4.1 does not protect") || slices.Contains(v.Weak, snpPodWeakness) != (kind == snp) {
			t.Errorf("%s: warning %q, weaknesses %q; want the warning about Kata, and the pod weakness only on SEV-SNP", kind, v.Warning, v.Weak)
		}
		if !strings.Contains(strings.Join(v.Unchecked, " "), "built-in agent policy") {
			t.Errorf("%s: nothing says that the guest image must enforce the init data: %q", kind, v.Unchecked)
		}
		v, _, stderr, _ = runMeasure(t, "--json", recordedFile("boot/app.efi"), "--kind", kind, "--firmware", firmware, "--cmdline", "quiet agent.guest_components_rest_api=all")
		if v.Constraint+v.Policy != "" || !strings.Contains(v.Unnamed, "--init-data") || len(v.Registers) == 0 {
			t.Errorf("%s: a pod's guest without init data: want registers and advice to use --init-data, but no entry; got: %s %+v", kind, stderr, v)
		}
	}
}

func TestBadInitData(t *testing.T) {
	t.Parallel()
	good := initDataWith("sha256")
	for want, content := range map[string]string{
		`unknown algorithm "sha1"`:             initDataWith("sha1"),
		`unknown algorithm ""`:                 "",
		"unknown version":                      strings.Replace(good, "0.1.0", "2", 1),
		"byte order mark":                      "\ufeff" + good,
		"expected init data in TOML":           "kind: Pod\n",
		"several":                              manifestWith(good) + "---\n" + manifestWith(good+"# another"),
		"base64 -w0":                           strings.Replace(manifestWith(good), "H4sI", "AAAA", 1),
		"expands to more":                      manifestWith(strings.Repeat(" ", 5<<20)),
		"warning: the init data has CRLF":      strings.ReplaceAll(good, "\n", "\r\n"),
		"warning: the init data has no policy": strings.Replace(good, "policy.rego", "aa.toml", 1),
		"warning: the init data has no image":  strings.Replace(good, "image.image", "# image.image", 1),
		"warning: the agent policy sets Exec":  strings.Replace(good, "false", "true", 1),
	} {
		_, _, stderr, code := runMeasure(t, "--init-data", writeTempFile(t, content))
		if !strings.Contains(stderr, want) || (code == cli.ExitDone) != strings.HasPrefix(want, "warning") {
			t.Errorf("want %q, got exit code %d: %s", want, code, stderr)
		}
	}
}

func TestExampleManifestHasTheExampleInitData(t *testing.T) {
	t.Parallel()
	_, want, warnings, _ := runMeasure(t, "--init-data", "../../../../deploy/kubernetes/initdata.toml")
	if _, got, stderr, _ := runMeasure(t, "--init-data", "../../../../deploy/kubernetes/pod.yaml"); got != want || warnings+stderr != "" {
		t.Errorf("update the annotation with 'gzip -n <initdata.toml | base64 -w0': %s%s", warnings, stderr)
	}
}

// genpolicy does not pin the images that the guest pulls, so the image security policy must.
func TestExampleInitDataAllowsOnlyTheManifestsImages(t *testing.T) {
	t.Parallel()
	var initData struct{ Data map[string]string }
	var hub struct{ Image map[string]string }
	var rules struct {
		Default    []struct{ Type string }
		Transports struct{ Docker map[string]any }
	}
	_, err := toml.DecodeFile("../../../../deploy/kubernetes/initdata.toml", &initData)
	err = errors.Join(err, toml.Unmarshal([]byte(initData.Data["cdh.toml"]), &hub))
	if err := errors.Join(err, json.Unmarshal([]byte(hub.Image["image_security_policy"]), &rules)); err != nil {
		t.Fatal(err)
	}
	if len(rules.Default) != 1 || rules.Default[0].Type != "reject" || len(rules.Transports.Docker) != 1 {
		t.Fatalf("the policy allows other images: %+v", rules)
	}
	manifest := clitest.Read(t, "../../../../deploy/kubernetes/pod.yaml")
	for image := range rules.Transports.Docker {
		if !strings.Contains(image, "@sha256:") || strings.Count(manifest, " image: "+image+"\n") != strings.Count(manifest, " image: ") {
			t.Errorf("%s is not the digest of every container's image", image)
		}
	}
}
