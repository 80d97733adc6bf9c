package vault

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/internal/agent"
)

// The types of transit keys, by Vault's names.
const (
	typeAES     = "aes256-gcm96"
	typeP256    = "ecdsa-p256"
	typeEd25519 = "ed25519"
)

const (
	keyNameRule  = "the name of a key has 1 to 128 of A-Z, a-z, 0-9, '_', '-' and '.'"
	shownVersion = 256 // most versions in the description of a key; each public half is a release
)

var keyName = regexp.MustCompile(`^[A-Za-z0-9_.-]{1,128}$`)

// keyKind is what Vault stores about a key. The agent stores nothing, so a flag says it.
type keyKind struct {
	typ     string
	derived bool // requests must have a context
}

func parseKeyFlags(values []string) (map[string]keyKind, error) {
	keys := map[string]keyKind{}
	for _, value := range values {
		name, text, _ := strings.Cut(value, "=")
		typ, derived := strings.CutSuffix(text, ",derived")
		switch _, twice := keys[name]; {
		case !keyName.MatchString(name):
			return nil, fmt.Errorf("--vault-key %q: %s", value, keyNameRule)
		case twice:
			return nil, fmt.Errorf("--vault-key: %s appears twice", name)
		case typ != typeAES && (derived || (typ != typeP256 && typ != typeEd25519)):
			return nil, fmt.Errorf("--vault-key %q: write NAME=TYPE, with the type %s, %s or %s,derived", value, typeP256, typeEd25519, typeAES)
		}
		keys[name] = keyKind{typ, derived}
	}
	return keys, nil
}

func (s *server) kindOf(name string) keyKind {
	if kind, ok := s.keys[name]; ok {
		return kind
	}
	return keyKind{typ: typeAES}
}

// transitKey is the key of one request. Its versions are the counters of the policy's keys.
type transitKey struct {
	agent *agent.Agent
	name  string
	keyKind
}

// id is the key's name in the cluster.
func (k *transitKey) id() string { return "transit/" + k.name }

// writing returns the version for new ciphertext or a new signature: the one asked for, or the newest. The cluster then holds it.
func (k *transitKey) writing(ctx context.Context, asked uint64) (uint64, error) {
	span, err := k.agent.Versions(ctx, k.id(), true)
	if err != nil || asked == 0 {
		return span.Newest, err
	}
	return asked, k.usable(ctx, asked)
}

// usable refuses a version that the key does not have, or not any more.
func (k *transitKey) usable(ctx context.Context, version uint64) error {
	span, err := k.agent.Versions(ctx, k.id(), false)
	if err == nil && version > span.Newest {
		if err = k.agent.Refresh(ctx); err == nil {
			span, err = k.agent.Versions(ctx, k.id(), false)
		}
	}
	if err != nil {
		return err
	}
	switch allowed, err := k.agent.MayRead(ctx, k.id(), version); {
	case allowed || err != nil:
		return err
	case version > span.Newest:
		return badRequest("invalid key version: %d is too new, the newest is %d. "+
			"If a recovery has lost a rotation, 'claviger repair' restores the same keys", version, span.Newest)
	}
	return badRequest("version %d is disallowed by policy (too old): it is retired, or below min_decryption_version %d", version, span.Oldest)
}

// withVersion puts Vault's prefix before ciphertext or a signature.
func withVersion(version uint64, text string) string {
	return "vault:v" + strconv.FormatUint(version, 10) + ":" + text
}

// versioned reads a member that withVersion has made.
func (o *options) versioned(name string) (version uint64, text string) {
	rest, prefixed := strings.CutPrefix(o.text(name), "vault:v")
	number, text, cut := strings.Cut(rest, ":")
	version, err := strconv.ParseUint(number, 10, 32)
	if !prefixed || !cut || err != nil || version == 0 {
		o.fail("invalid %s: it must begin with vault:v<version>:", name)
	}
	return version, text
}

// describe answers a read of the key, with the public halves of a signing key.
func (k *transitKey) describe(ctx context.Context) (reply, error) {
	span, err := k.agent.Versions(ctx, k.id(), false)
	if err != nil {
		return reply{}, err
	}
	encrypts, versions := k.typ == typeAES, object{}
	for v := span.Newest; v >= span.OldestEnabled() && len(versions) < shownVersion; v-- {
		var about any = 0 // Vault has the time of creation here, and a derived key has none
		if !encrypts {
			key, err := k.signer(ctx, v)
			if err != nil {
				return reply{}, err
			}
			about = object{"name": key.curve, "public_key": key.public, "creation_time": noTime, "certificate_chain": "", "hybrid_public_key": ""}
		}
		versions[strconv.FormatUint(v, 10)] = about
	}
	about := object{"name": k.name, "type": k.typ, "keys": versions, "latest_version": span.Newest, "min_decryption_version": span.Oldest,
		"min_encryption_version": 0, "derived": k.derived, "exportable": false, "deletion_allowed": false, "allow_plaintext_backup": false,
		"supports_encryption": encrypts, "supports_decryption": encrypts, "supports_derivation": encrypts, "supports_signing": !encrypts,
		"auto_rotate_period": 0, "imported_key": false, "min_available_version": 0}
	if k.derived {
		about["kdf"], about["convergent_encryption"] = "hkdf_sha512", false
	}
	return data(about), nil
}

// create succeeds if the key is what the request asks for. Every name has a key already.
func (k *transitKey) create(ctx context.Context, o *options) (reply, error) {
	asked := keyKind{cmp.Or(o.text("type"), k.typ), o.flag("derived")}
	if err := o.done(); err != nil {
		return reply{}, err
	}
	if asked != k.keyKind {
		return reply{}, badRequest("the key has the type %s, and derived is %t. The agent's flag --vault-key %s=TYPE sets that: %s, %s or %s,derived",
			k.typ, k.derived, k.name, typeP256, typeEd25519, typeAES)
	}
	if _, err := k.writing(ctx, 0); err != nil {
		return reply{}, err
	}
	return k.describe(ctx)
}

// configure takes min_decryption_version as the version that the cluster holds for the key. Zero is the oldest that is not retired.
func (k *transitKey) configure(ctx context.Context, o *options) (reply, error) {
	given := o.has("min_decryption_version")
	oldest := cmp.Or(o.number("min_decryption_version"), k.agent.Cluster.Live().Oldest)
	err := o.done()
	if err == nil && given {
		err = k.agent.Keep(ctx, k.id(), oldest)
	}
	if err != nil {
		return reply{}, err
	}
	return k.describe(ctx)
}
