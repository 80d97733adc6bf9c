// Package journal records what a key has signed, so that 'claviger repair' can repeat the statements that a recovery has lost.
// An operator's journal also tells a recovery which cluster and which builds may get that operator's share.
//
// # Format
//
// KEY.journal lies beside the key, and only grows. Each line is a JSON object:
//
//	{"version":1,"sha256":"…","entry":{…}}
//
// The hash covers the bytes of the entry, which is an [Entry]. Readers ignore unknown fields, and report a line of another
// version. Lines are independent and may repeat, so journals can be concatenated. A command appends one line before a signature
// leaves the process, and another when it learns the outcome. It also saves the statements of the policy's history that the
// journal lacks.
//
// The file of 'claviger repair --out' is a journal too. One of its entries has no statement: its Says lists the approvers whose
// journals were read.
//
// # Trust
//
// The hash detects damage, and is no protection against forgery. Authority comes from signatures: this package verifies them, and
// its callers decide whose signatures count. An operator also signs the whole entry, because it contains a command line. In other
// entries, the fields beside the statement are unauthenticated. Nothing detects the removal of whole lines. So a quorum's
// signatures count even if the last one was added after the proposal had expired or was replaced. The root of a creation is only
// compared between journals.
//
// A journal contains no value or ciphertext of a secret. It does contain signatures of statements that may still be open, so only
// its owner can read the file.
package journal
