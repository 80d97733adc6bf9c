// Package approval has the flags and the output of the commands that sign a statement about a policy, such as
// 'claviger policy propose' and 'claviger key rotate'. The logic is in package admin.
package approval
