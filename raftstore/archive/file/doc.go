// Package file is not part of the supported API, and can change in any release.
//
// It stores the archive of a raftstore.Store in append-only files.
//
// The archive of each server id is a new directory of numbered segment files, which are written with plain pwrite and fdatasync.
// It is the default archive inside a TEE, because it maps no file and reads nothing while the store runs. It refuses an existing
// directory, because a server id lasts for only one boot.
//
// The archive is trimmed by whole segments. Cut starts a new segment. Drop writes that segment's number to a file named "first",
// and then removes the earlier segments. The directories of earlier boots are never touched, because a recovery may need them.
// Only a running cluster knows which of them are superfluous; see "What may be deleted" in DESIGN.md in the parent directory.
//
// A segment is a sequence of encrypted records, each with a 4-byte big-endian length prefix. The records authenticate their own
// content and order (see raftstore.Opener). The framing is untrusted, like everything on disk. The last segment of an archive that
// was not closed ends in padding, which Records omits; see "Padding" in the same DESIGN.md.
package file
