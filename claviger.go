package claviger

import (
	"context"
	"embed"
	"io"
	"log/slog"
	"os"

	"github.com/claviger/claviger/internal/sealing"
)

// Keys gives one program the keys of its policy. Get it from [Open], and share it: it is safe for concurrent use.
type Keys sealing.Keys

// Open detects the TEE that the program runs in, attests the program to the pinned cluster, and checks that the policy allows this
// build. If it does not, the error matches [ErrDenied], and has the command with which the policy's approvers can allow the build.
//
// The pin must contain exactly one file, which is the output of 'claviger policy show --pin'.
//
// The name has 1 to 64 characters from a-z, 0-9, - and _. All keys are derived from it, so it must not change while there is data,
// and must not come from the host. It separates keys, but not privileges: every build that the policy allows can use every name.
//
// Open waits for the cluster until ctx ends, and logs that with [slog.Default]. The context does not limit the life of the Keys.
func Open(ctx context.Context, pin embed.FS, name string) (*Keys, error) {
	content, err := sealing.ReadPin(pin)
	if err != nil {
		return nil, err
	}
	keys, err := sealing.Open(ctx, sealing.Config{Pin: content, Name: name, Getenv: os.Getenv, Log: slog.Default()})
	return (*Keys)(keys), err
}

// Seal encrypts and authenticates plaintext with the newest key version, and returns a blob that is safe to give to the host.
//
// The additional data may be nil. It is not stored in the blob, and [Keys.Unseal] needs the same value. Pass what the blob is for, such
// as a file name or a row's id, so that the host cannot swap two blobs.
//
// The cluster records that the program has blobs, and refuses to retire their key versions until the approvers declare with
// 'claviger key moved' that all blobs were sealed again.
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
// The context applies only to this call. The writer keeps its key, and is not safe for concurrent use.
func (k *Keys) Writer(ctx context.Context, dst io.Writer, additionalData []byte) (io.WriteCloser, error) {
	return (*sealing.Keys)(k).Writer(ctx, dst, additionalData)
}

// Reader is like [Keys.Unseal] for data of any size. The blob must extend to the end of src. Every byte that the reader returns is
// authentic and in its place, but only [io.EOF] proves that the data is complete. Reading a truncated or altered blob ends with
// [ErrDamaged] instead.
//
// The context applies only to this call. The reader keeps its key, and is not safe for concurrent use.
func (k *Keys) Reader(ctx context.Context, src io.Reader, additionalData []byte) (io.Reader, error) {
	return (*sealing.Keys)(k).Reader(ctx, src, additionalData)
}

// Key returns a 32-byte key for another library, such as an encrypted database. The name has 1 to 128 visible ASCII characters. Each
// call asks the cluster, which protects the version from retirement.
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
// Prefer [Keys.Seal] where you can, because a blob identifies its key exactly. If a restore of the cluster loses a rotation,
// 'claviger repair' repeats it with the same keys. But a new rotation in its place can give that version another key, and Key cannot
// detect that.
func (k *Keys) Key(ctx context.Context, name string, version uint64) ([]byte, error) {
	return (*sealing.Keys)(k).Key(ctx, name, version)
}

// Close disconnects from the cluster, and drops the cached keys. Calls that wait for the cluster, and all later calls, fail with
// [ErrClosed]. Open readers and writers keep working. A second Close does nothing.
func (k *Keys) Close() error {
	return (*sealing.Keys)(k).Close()
}
