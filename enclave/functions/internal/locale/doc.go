// Package locale, for Claviger's own daemons, compares strings and formats numbers and dates. For the locales that it
// supports, the results match those of Node. It refuses every option that it does not know. Numbers and dates can be
// formatted for en-US, en-GB, de-DE, fr-FR, es-ES and it-IT. Comparison supports all locales.
package locale
