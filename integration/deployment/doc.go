// Package deployment tests the files in deploy, such as systemd units, image recipes, enclave settings and alert rules. It also checks
// that the production daemons accept the documented configurations, and report wrong usage. Nothing here boots an image;
// integration/images does that.
package deployment
