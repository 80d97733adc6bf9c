package claviger

import (
	"context"
	"embed"
	"io"
	"log/slog"
	"os"

	"filippo.io/age"

	"github.com/claviger/claviger/internal/sealing"
	"github.com/claviger/claviger/internal/sealing/pinned"
)

// Keys gives one program the keys of its policy. Get it from [Open], and share it: it is safe for concurrent use.
type Keys sealing.Keys

// Open detects the TEE that the program runs in, attests the program to the pinned cluster, and checks that the policy allows this
// build. If it does not, the error matches [ErrDenied], and has the command with which the policy's approvers can allow the build.
//
// The pin must contain exactly one file, which is the output of 'claviger policy show --pin'. Files whose names end in
// .placeholder do not count, so that a clone can compile before it has a pin.
//
// The name has 1 to 64 characters from a-z, 0-9, - and _. All keys are derived from it, so it must not change while there is data,
// and must not come from the host. It separates keys, but not privileges: every build that the policy allows can use every name.
// The simulator measures the name instead of the code, so there each name is another build, and two programs with one name are the same.
//
// Open waits for the cluster until ctx ends. It logs that, and each later change of state, with [slog.Default].
// The context does not limit the life of the Keys.
func Open(ctx context.Context, pin embed.FS, name string) (*Keys, error) {
	content, err := pinned.ReadPin(pin)
	if err != nil {
		return nil, err
	}
	keys, err := pinned.Open(ctx, pinned.Config{Pin: content, Name: name, Getenv: os.Getenv, Log: slog.Default()})
	return (*Keys)(keys), err
}

// Seal encrypts and authenticates plaintext with the newest key version, and returns a blob that is safe to give to the host.
//
// The additional data may be nil. It is not stored in the blob, and [Keys.Unseal] needs the same value. Pass what the blob is for, such
// as a file name or a row's id, so that the host cannot swap two blobs. Each value also gives a separate key, so a tenant's id
// belongs there too.
//
// A blob is binary, and about 220 bytes longer than a short plaintext. So seal a whole row instead of each column.
//
// The cluster records that the program has blobs, and 'claviger key inventory' lists the oldest version that they may need.
func (k *Keys) Seal(ctx context.Context, plaintext, additionalData []byte) ([]byte, error) {
	return (*sealing.Keys)(k).Seal(ctx, plaintext, additionalData)
}

// Unseal decrypts a blob that was sealed under the same policy and name, and with the same additional data. The blob may come from
// [Keys.Seal], from [Keys.Writer], or from App.Seal of package enclave/app.
func (k *Keys) Unseal(ctx context.Context, blob, additionalData []byte) ([]byte, error) {
	return (*sealing.Keys)(k).Unseal(ctx, blob, additionalData)
}

// Writer is like [Keys.Seal] for data of any size. It returns a writer that seals its input in constant memory, and writes the blob to
// dst. The blob is complete only when the writer's Close has returned nil, so do not call Close if you could not write all data.
// Close does not close dst.
//
// Each piece of output, and Close, needs a recent answer from the cluster, as Seal does. A blob has only one key, so a rotation ends the
// writer with [ErrRotated]. Every error is final.
//
// The writer may outlive ctx. In an outage it waits for at least 29 seconds, and returns [ErrUnavailable] within 29 seconds after ctx has
// ended. It is not safe for concurrent use.
func (k *Keys) Writer(ctx context.Context, dst io.Writer, additionalData []byte) (io.WriteCloser, error) {
	return (*sealing.Keys)(k).Writer(ctx, dst, additionalData)
}

// Reader is like [Keys.Unseal] for data of any size. The blob must extend to the end of src. Every byte that the reader returns is
// authentic and in its place, but only [io.EOF] proves that the data is complete. Reading a truncated or altered blob ends with
// [ErrDamaged] instead.
//
// Each piece needs what Unseal needs. So the reader continues through a rotation or an outage, and ends with a revocation or when its
// version is disabled. It may outlive ctx, and is not safe for concurrent use.
func (k *Keys) Reader(ctx context.Context, src io.Reader, additionalData []byte) (io.Reader, error) {
	return (*sealing.Keys)(k).Reader(ctx, src, additionalData)
}

// Outdated reports whether [Keys.Seal] would now use a newer key version than that of blob. It reads only the header, so the first
// 8 KiB of a stream are enough. It does not verify the header, and needs the cluster as Seal does.
//
// To finish a rotation, unseal each outdated blob and seal it again. Such a job can be interrupted, and it is done when a pass finds
// no outdated blob. A revoked build can forge blobs of the old version until the approvers run 'claviger key disable', and sealing
// a forged blob again makes it valid. So after a compromise, take data that matters from a backup that predates it.
func (k *Keys) Outdated(ctx context.Context, blob []byte) (bool, error) {
	return (*sealing.Keys)(k).Outdated(ctx, blob)
}

// Ready returns nil, or an error that says why the program cannot seal: [ErrUnavailable], [ErrDenied], [ErrUnconfirmed] or [ErrClosed].
// Only ErrDenied and ErrClosed also stop unsealing at once. Ready does not wait: it reports the cluster's last answer, for which the
// package asks every five seconds. Use it in a readiness probe or a gauge. It does not notice a used-up quota, or a policy whose
// 'keys' lack the name.
func (k *Keys) Ready() error {
	return (*sealing.Keys)(k).Ready()
}

// Key returns a 32-byte key for another library, such as an encrypted database. The name has 1 to 128 visible ASCII characters. Each
// call asks the cluster, which lists the version in the policy's inventory.
//
// The cluster records each name for good, and a policy has capacity for roughly 10,000 to 20,000. So do not use a name for each
// tenant or row. Derive such keys from one key, as the example shows.
//
// Each call returns a new slice. Do not clear or reuse it while the library is open: some libraries, such as Badger,
// keep the slice, and would go on to encrypt with zeros.
//
// The library decides whether the host can alter the data. One that encrypts without authentication, as Badger does,
// can return altered data without an error.
//
// The first version is 1, and each rotation of the policy's keys adds the next. A rotation does not change the key of a version, so
// your code must re-encrypt its data to benefit from one. Write the version into the source code: a host that could choose it would
// pick one that a revoked build knows.
//
// After a compromise, copy the data into a new database under the new version. A library's own key rotation often only
// wraps its data keys again, and a revoked build still knows those. The same holds if you seal a database's key again.
//
// Only 'claviger key disable' ends the forgery of old blobs, and it disables a version for all names of the policy. So a key that must
// keep its version, such as a database's, belongs under a policy of its own, with a second pin.
//
// Prefer [Keys.Seal] where you can, because a blob identifies its key exactly. If a restore of the cluster loses a rotation,
// 'claviger repair' repeats it with the same keys. But a new rotation in its place can give that version another key, and Key cannot
// detect that.
func (k *Keys) Key(ctx context.Context, name string, version uint64) ([]byte, error) {
	return (*sealing.Keys)(k).Key(ctx, name, version)
}

// Identity returns one version of the private key of [Keys.Decrypt], for age files that are too large for memory. Unlike Decrypt, it
// does not follow a rotation. Senders need only the recipient, which exists before the program has ever run:
//
//	claviger key public --policy POLICY:… --app orders --name inbox --key-version 1 --age
//
// Names and versions work as for [Keys.Key], but the keys are unrelated. age does not authenticate the sender, so treat a file as
// input that the host may have written.
func (k *Keys) Identity(ctx context.Context, name string, version uint64) (age.Identity, error) {
	return (*sealing.Keys)(k).Identity(ctx, name, version)
}

// Token returns an attestation token: a JWT in which the cluster confirms that this program satisfies its policy now. A relying party
// verifies it with an ordinary JWT library, as docs/how-to/relying-parties.md shows. It is valid for up to ten minutes.
//
// The audience names the relying party, in 1 to 255 visible ASCII characters. Write it into the source code: a caller who could
// choose it would obtain tokens for other parties. The challenge is that party's random text, of 16 to 64 such characters.
// The data may be nil. Pass a public key that the program has generated, so that the party can encrypt its reply to it, and never a key
// that the program has received. The token verifies only for these three values.
//
// Each call makes a new quote, and calls are served one at a time.
func (k *Keys) Token(ctx context.Context, audience, challenge string, data []byte) (string, error) {
	return (*sealing.Keys)(k).Token(ctx, audience, challenge, data)
}

// Close disconnects from the cluster, and drops the cached keys. Calls that wait for the cluster, and all later calls, fail with
// [ErrClosed]. So do open writers, but open readers keep working. A second Close does nothing.
func (k *Keys) Close() error {
	return (*sealing.Keys)(k).Close()
}
