"""Presses a button of the program on the screen, through AT-SPI.

The argument is a pattern for the button's name, description or label. If only
another label matches, nothing is pressed. The exit code is 1 if nothing matches
that is shown and enabled.
"""
import fnmatch
import sys

import pyatspi


def search(widget, button):
    """Yields the button, or None, of each widget that matches."""
    states = widget.getState()
    if not states.contains(shown) or not states.contains(pyatspi.STATE_SENSITIVE):
        return
    role = widget.getRoleName()
    if role.endswith(("button", "menu item")):
        button = widget
    if (button or role == "label") and fnmatch.filter([widget.name, widget.description], sys.argv[1]):
        yield button
    if role not in ("label", "scroll bar"):
        for child in filter(None, widget):
            yield from search(child, button)


for program in pyatspi.Registry.getDesktop(0):
    # GTK 4 marks only windows as showing.
    shown = pyatspi.STATE_VISIBLE if program.toolkitVersion.startswith("4") else pyatspi.STATE_SHOWING
    for window in reversed(list(program)):
        found = False
        for button in search(window, None):
            found = True
            if button:
                button.queryAction().doAction(0)
                break
        if found:
            sys.exit(0)
sys.exit(1)
