// Package secretadmin writes, deletes and lists the secrets of a policy, for 'claviger secret', 'claviger api', the console
// and the commands for guests. Every write passes the gate. Nothing here can read the value of a stored secret.
package secretadmin
