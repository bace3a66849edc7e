#!/bin/sh
# Takes the screenshot for pushhttp/README.md. The script needs Chromium. If
# pngquant is installed, the script uses it to make the file smaller.
set -eu
cd "$(dirname "$0")"
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
PUSH_REQUIRE_PEERS=1 PUSH_SCREENSHOTS="$dir" go test -count=1 -run TestOperatorsQuestions .
if command -v pngquant >/dev/null; then
	pngquant --force --output ../story.png 32 "$dir/readme.png"
else
	cp "$dir/readme.png" ../story.png
fi
ls -l ../story.png
