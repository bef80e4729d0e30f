# Starts pg_receivewal with these arguments, unless the image could not replay what that receives.
for program in postgres pg_controldata pg_receivewal cksum cp head rm touch; do
    command -v $program > /dev/null || { echo "the image lacks $program" >&2; exit 1; }
done
exec pg_receivewal "$@"
