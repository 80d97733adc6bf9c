package vault

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// The types of transit keys, by Vault's names.
const (
	typeAES     = "aes256-gcm96"
	typeP256    = "ecdsa-p256"
	typeEd25519 = "ed25519"
)

const (
	keyNameRule = "the name of a key has 1 to 128 of A-Z, a-z, 0-9, '_', '-' and '.'"
	// maxDescribedVersions limits the versions in a key's description, because each public key costs a key release.
	maxDescribedVersions = 256
)

var keyName = lazyregexp.New(`^[A-Za-z0-9_.-]{1,128}$`)

// keyKind holds the settings that Vault would store with a key. The agent stores nothing, so they come from --vault-key.
type keyKind struct {
	typ     string
	derived bool // requests must have a context
}

func parseKeyFlags(values []string) (map[string]keyKind, error) {
	keys := map[string]keyKind{}
	for _, value := range values {
		name, text, _ := strings.Cut(value, "=")
		typ, derived := strings.CutSuffix(text, ",derived")
		_, twice := keys[name]
		signs := typ == typeP256 || typ == typeEd25519
		validKind := typ == typeAES || (signs && !derived)
		switch {
		case !keyName.MatchString(name):
			return nil, fmt.Errorf("--vault-key %q: %s", value, keyNameRule)
		case twice:
			return nil, fmt.Errorf("--vault-key: %s appears twice", name)
		case !validKind:
			return nil, fmt.Errorf("--vault-key %q: write NAME=TYPE, with the type %s, %s or %s,derived", value, typeP256, typeEd25519, typeAES)
		}
		keys[name] = keyKind{typ: typ, derived: derived}
	}
	return keys, nil
}

func (s *server) kindOf(name string) keyKind {
	if kind, ok := s.keys[name]; ok {
		return kind
	}
	return keyKind{typ: typeAES}
}

// transitKey is the key that a request names. Its Vault versions are the version counters of the policy's keys.
type transitKey struct {
	agent *agent.Agent
	name  string
	keyKind
}

// clusterName returns the name under which the cluster derives the key.
func (k *transitKey) clusterName() string { return "transit/" + k.name }

// These constants tell Agent.Versions whether to place a hold, which is the cluster's record of the oldest version that
// a key's data needs.
const (
	placeHold   = true
	withoutHold = false
)

// versionForWriting returns the key version for a new ciphertext or signature: the requested one, or the newest if the request
// names none (0). It makes sure that the cluster has recorded a hold on that version, which the approvers see in the inventory.
func (k *transitKey) versionForWriting(ctx context.Context, requested uint64) (uint64, error) {
	span, err := k.agent.Versions(ctx, k.clusterName(), placeHold)
	if err != nil || requested == 0 {
		return span.Newest, err
	}
	return requested, k.checkVersion(ctx, requested)
}

// loadForWriting calls load with the result of versionForWriting, and returns that version.
func (k *transitKey) loadForWriting(ctx context.Context, requested uint64, load func(version uint64) error) (version uint64, _ error) {
	attempt := func() (err error) {
		version, err = k.versionForWriting(ctx, requested)
		if err != nil {
			return err
		}
		return load(version)
	}
	if requested != 0 {
		return requested, attempt()
	}
	err := k.agent.FollowVersions(ctx, attempt)
	return version, err
}

// checkVersion refuses a key version that does not exist yet, or may no longer be used.
func (k *transitKey) checkVersion(ctx context.Context, version uint64) error {
	span, err := k.agent.Versions(ctx, k.clusterName(), withoutHold)
	if err != nil {
		return err
	}
	if version > span.Newest { // the agent may have missed a rotation
		if err := k.agent.Refresh(ctx); err != nil {
			return err
		}
		span, err = k.agent.Versions(ctx, k.clusterName(), withoutHold)
		if err != nil {
			return err
		}
	}

	allowed, err := k.agent.MayRead(ctx, k.clusterName(), version)
	if allowed || err != nil {
		return err
	}
	if version > span.Newest {
		return badRequest("invalid key version: %d is too new, the newest is %d. "+
			"If a recovery has lost a rotation, 'claviger repair' restores the same keys", version, span.Newest)
	}
	return badRequest("version %d is disallowed by policy (too old): it is retired, or below min_decryption_version %d. "+
		"If this began after a recovery, ask the approvers to run 'claviger repair POLICY'", version, span.Oldest)
}

// withVersion puts Vault's prefix before ciphertext or a signature.
func withVersion(version uint64, text string) string {
	return "vault:v" + strconv.FormatUint(version, 10) + ":" + text
}

// takeVersioned reads an option in the format of withVersion.
func (o *options) takeVersioned(name string) (version uint64, text string) {
	rest, prefixed := strings.CutPrefix(o.takeText(name), "vault:v")
	number, text, cut := strings.Cut(rest, ":")
	version, err := strconv.ParseUint(number, 10, 32)
	if !prefixed || !cut || err != nil || version == 0 {
		o.fail("invalid %s: it must begin with vault:v<version>:", name)
	}
	return version, text
}

// describeKey answers a request to read the key. For a signing key, the reply includes the public key of each version.
func (k *transitKey) describeKey(ctx context.Context) (r reply, _ error) {
	err := k.agent.FollowVersions(ctx, func() (err error) {
		r, err = k.describeKnownVersions(ctx)
		return err
	})
	return r, err
}

func (k *transitKey) describeKnownVersions(ctx context.Context) (reply, error) {
	span, err := k.agent.Versions(ctx, k.clusterName(), withoutHold)
	if err != nil {
		return reply{}, err
	}
	encrypts := k.typ == typeAES
	versions := object{}
	for v := span.Newest; v >= span.OldestEnabled() && len(versions) < maxDescribedVersions; v-- {
		var about any = 0 // Vault puts the creation time here, which a derived key does not have
		if !encrypts {
			key, err := k.loadSigner(ctx, v)
			if err != nil {
				return reply{}, err
			}
			about = object{
				"name":              key.curve,
				"public_key":        key.public,
				"creation_time":     noTime,
				"certificate_chain": "",
				"hybrid_public_key": "",
			}
		}
		versions[strconv.FormatUint(v, 10)] = about
	}

	about := object{
		"name":                   k.name,
		"type":                   k.typ,
		"keys":                   versions,
		"latest_version":         span.Newest,
		"min_decryption_version": span.Oldest,
		"min_encryption_version": 0,
		"derived":                k.derived,
		"exportable":             false,
		"deletion_allowed":       false,
		"allow_plaintext_backup": false,
		"supports_encryption":    encrypts,
		"supports_decryption":    encrypts,
		"supports_derivation":    encrypts,
		"supports_signing":       !encrypts,
		"auto_rotate_period":     0,
		"imported_key":           false,
		"min_available_version":  0,
	}
	if k.derived {
		about["kdf"] = "hkdf_sha512"
		about["convergent_encryption"] = false
	}
	return dataReply(about), nil
}

// createKey answers a request to create a key. Keys are derived from their names, so every key already exists. The request
// succeeds if its settings match those of the key.
func (k *transitKey) createKey(ctx context.Context, o *options) (reply, error) {
	asked := keyKind{typ: cmp.Or(o.takeText("type"), k.typ), derived: o.takeBool("derived")}
	if err := o.finish(); err != nil {
		return reply{}, err
	}
	if asked != k.keyKind {
		return reply{}, badRequest("the key has the type %s, and derived is %t. The agent's flag --vault-key %s=TYPE sets that: %s, %s or %s,derived",
			k.typ, k.derived, k.name, typeP256, typeEd25519, typeAES)
	}
	const newest = 0
	if _, err := k.versionForWriting(ctx, newest); err != nil {
		return reply{}, err
	}
	return k.describeKey(ctx)
}

// configureKey sets the key's hold in the cluster to min_decryption_version. Zero means the oldest version that is not retired.
func (k *transitKey) configureKey(ctx context.Context, o *options) (reply, error) {
	given := o.has("min_decryption_version")
	oldest := cmp.Or(o.takeNumber("min_decryption_version"), k.agent.Cluster.Live().Oldest)
	if err := o.finish(); err != nil {
		return reply{}, err
	}
	if given {
		if err := k.agent.Keep(ctx, k.clusterName(), oldest); err != nil {
			return reply{}, err
		}
	}
	return k.describeKey(ctx)
}
