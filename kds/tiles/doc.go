// Package tiles is not part of the supported API, and can change in any release.
//
// It publishes the transparency log of key releases as files that anybody can serve and check. It also asks witnesses to
// cosign the log's head, and watches a published log.
//
// The formats are specified by C2SP: tlog-tiles, checkpoints in signed notes, and the witness protocol. So other tools for
// transparency logs can read them. A published directory has these files:
//
//	latest               the name of the newest epoch's directory
//	epoch-N/checkpoint   the signed head, with the witnesses' signatures
//	epoch-N/tile/...     hashes of the tree, and tile/entries/... its leaves
//
// Each epoch has its own log, because a recovery may lose the records of the newest key releases. A new log begins with the leaves
// that the recovery has kept from the previous epoch.
//
// Leaves are commitments. So the files reveal how many keys were released, and nothing about them. Nobody has to trust the server
// of the files. All files are checked against a head, and the head is checked against the identity key.
package tiles
