"""An invented conjunction data message, whose geometry makes its probability easy to derive."""

import re

HEADER = """\
CCSDS_CDM_VERS = 1.0
CREATION_DATE = 2026-06-27T08:00:00.000
ORIGINATOR = EXAMPLE
MESSAGE_ID = example-1
TCA = 2026-06-28T12:00:00.250
MISS_DISTANCE = 50 [m]
COMMENT HBR = 10 [m]
"""

OBJECT = """\
OBJECT = OBJECT{number}
OBJECT_DESIGNATOR = 00009000{number}
OBJECT_NAME = SAT [{number}]
REF_FRAME = TEME
X = {x} [km]
Y = 0.0 [km]
Z = 0.0 [km]
X_DOT = 0.0 [km/s]
Y_DOT = {y_dot} [km/s]
Z_DOT = {z_dot} [km/s]
CR_R = 800.0 [m**2]
CT_R = 0.0 [m**2]
CT_T = 800.0 [m**2]
CN_R = 0.0 [m**2]
CN_T = 0.0 [m**2]
CN_N = 800.0 [m**2]
"""

MESSAGE = (
    HEADER
    + OBJECT.format(number=1, x="7000.00", y_dot="7.5", z_dot="0.0")
    + OBJECT.format(number=2, x="7000.05", y_dot="0.0", z_dot="7.5")
)
"""Two objects that cross at a right angle, 50 m apart, with a combined error of 40 m each way."""


def as_xml(text):
    body = re.sub(r"COMMENT (.*)", r"<COMMENT>\1</COMMENT>", text.partition("\n")[2])
    body = re.sub(r"(?m)^(\w+) = ([-\d.]+) \[(.*)\]", r'<\1 units="\3">\2</\1>', body)
    body = re.sub(r"(?m)^(\w+) = (.*)", r"<\1>\2</\1>", body)
    return f'<?xml version="1.0"?>\n<cdm id="CCSDS_CDM_VERS" version="1.0">{body}</cdm>'
