package admin

import (
	"bytes"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/cmd/claviger/internal/access"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/kds/govern"
)

// newDocument is a policy document that is about to be proposed, and is therefore parsed strictly: see Restrictions. The
// stricter parsing cannot change the meaning of a policy in force, because that is never read from YAML.
type newDocument struct {
	govern.Document `yaml:",inline"`
}

// Restrictions implements config.Restricted. It lists the settings that must not be present with an empty value. The list
// "allow" itself may be empty, because such a policy allows no build.
func (*newDocument) Restrictions() []string {
	return []string{"allow.", "keys", "limits", "frozen", "writers", "certificates"}
}

// checkNewSigners refuses to add an approver's or writer's key whose signatures anyone could forge. old is nil for the first
// document. A key that is already in force is accepted, because it must not block a revocation.
func checkNewSigners(old, d *govern.Document) error {
	var inForce []string
	if old != nil {
		inForce = slices.Concat(old.Approvers.Keys, old.Writers)
	}
	for _, text := range slices.Concat(d.Approvers.Keys, d.Writers) {
		if slices.Contains(inForce, text) {
			continue
		}
		key, err := govern.ParseKey(text)
		if err != nil {
			return err
		}
		if err := files.CheckNewSSHKey(key); err != nil {
			return &cli.UsageError{Err: err}
		}
	}
	return nil
}

// ParseDocument parses a new policy document in YAML or JSON, and returns its normal form.
func ParseDocument(raw []byte) (*govern.Document, error) { return parseAs[newDocument](raw) }

// ParseEarlierDocument is like ParseDocument, but counts empty values as absent, as earlier releases did.
func ParseEarlierDocument(raw []byte) (*govern.Document, error) { return parseAs[govern.Document](raw) }

func parseAs[T any, P interface {
	*T
	Normal() (*govern.Document, error)
}](raw []byte) (*govern.Document, error) {
	written, err := config.Parse[T](raw)
	if err != nil {
		return nil, &cli.UsageError{Err: err}
	}
	d, err := P(&written).Normal()
	if err != nil {
		return nil, &cli.UsageError{Err: err}
	}
	return d, nil
}

// ChangesControl reports whether a change of the document touches its approvers, its writers or frozen.
func (p *Plan) ChangesControl() bool {
	controlOf := func(d *govern.Document) *govern.Document {
		return &govern.Document{Approvers: d.Approvers, Writers: d.Writers, Frozen: d.Frozen}
	}
	return !access.SameDocument(controlOf(p.InForce), controlOf(p.Document))
}

// DocumentText returns a policy document in YAML, the form that its owners edit.
func DocumentText(d *govern.Document) ([]byte, error) { return encodeYAML(d) }

// AllowText returns the YAML fragment of a policy that allows one build.
func AllowText(a govern.Alternative) (string, error) {
	text, err := encodeYAML(struct {
		Allow []govern.Alternative `yaml:"allow"`
	}{[]govern.Alternative{a}})
	return string(text), err
}

func encodeYAML(d any) ([]byte, error) {
	var b bytes.Buffer
	e := yaml.NewEncoder(&b)
	e.SetIndent(2)
	if err := e.Encode(d); err != nil {
		return nil, err
	}
	return b.Bytes(), e.Close()
}
