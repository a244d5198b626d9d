#!/bin/sh
# Prints a page's company and price on one line. Stands in for a model.
page=$(cat)
name=$(printf '%s\n' "$page" | sed -n 's/.*<title>\(.*\)<\/title>.*/\1/p')
price=$(printf '%s\n' "$page" | sed -n 's/.*class="price">\([^<]*\)<.*/\1/p')
printf -- '- %s: %s a month\n' "$name" "$price"
