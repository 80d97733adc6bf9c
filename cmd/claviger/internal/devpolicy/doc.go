// Package devpolicy creates the policies of apps and guests on the cluster of 'claviger dev'. It signs with the keys of the
// operator and the approver that lie beside that cluster's file.
package devpolicy
