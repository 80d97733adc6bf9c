// Package fnsettings has the settings of function projects that 'claviger fn', 'dev' and 'init' share: names, the default
// host, and limits as project.yaml and the flags of 'claviger dev' write them.
package fnsettings
