"""The layout of a command's ``--help``."""

import argparse
from collections.abc import Iterable


class Formatter(argparse.HelpFormatter):
    """Prints a short usage line, keeps paragraphs, and never breaks an example or a flag across lines."""

    def add_usage(
        self,
        usage: str | None,
        actions: Iterable[argparse.Action],
        groups: Iterable[argparse._MutuallyExclusiveGroup],
        prefix: str | None = None,
    ) -> None:
        """Optional flags are summarized as ``[options]``, since the help lists each of them."""
        actions, groups = list(actions), [group for group in groups if group.required]
        grouped = [action for group in groups for action in group._group_actions]
        visible = [
            action for action in actions if action.required or not action.option_strings or action in grouped
        ]
        if len(visible) < len(actions):
            visible.insert(0, argparse.Action(["options"], "options", nargs=0))
        super().add_usage(usage, visible, groups, prefix)

    def add_argument(self, action: argparse.Action) -> None:
        """Leave room for the longest subcommand, which argparse measures without its indentation."""
        super().add_argument(action)
        if isinstance(action, argparse._SubParsersAction):
            longest = max(map(len, action.choices))
            self._action_max_length = max(self._action_max_length, longest + 2 * self._indent_increment)

    def _split_lines(self, text: str, width: int) -> list[str]:
        from textwrap import wrap

        return wrap(" ".join(text.split()), width, break_on_hyphens=False, break_long_words=False)

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        if text.startswith(("example:", "examples:")):
            return text
        return "\n\n".join(
            "\n".join(indent + line for line in self._split_lines(paragraph, width - len(indent)))
            for paragraph in text.split("\n\n")
        )


def prepend_summaries(parser: argparse.ArgumentParser) -> None:
    """Start each command's description with its one-line summary from the command list."""
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for choice in action._choices_actions:
                command, summary = action.choices[choice.dest], choice.help or ""
                command.description = (
                    f"{summary[:1].upper()}{summary[1:]}. {command.description or ''}".rstrip()
                )
                prepend_summaries(command)
